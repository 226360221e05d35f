"""Guards the node's state directory and pinned maps against other agents and releases."""
