"""Configures BIRD, the separate process that speaks BGP for the node, and reports its state."""
