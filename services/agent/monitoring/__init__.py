"""Reports the node's traffic, events and connectivity."""
