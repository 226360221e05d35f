"""Access to this machine's Docker engine and its containers."""
