"""Writes this node's flows as JSON lines, in the format of Cilium's Hubble exporter."""
