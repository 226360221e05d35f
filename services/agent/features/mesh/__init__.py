"""Programs this node's connectivity to the remote clusters of a mesh."""
