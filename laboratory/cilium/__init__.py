"""Runs a real Cilium, from programs outside this repository, on nodes that are namespaces."""
