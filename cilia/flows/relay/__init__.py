"""Merges the flows and events of all nodes into one stream, as Hubble Relay does in Cilium."""
