"""Removes what a stopped Cilium left on this node, for ``cilia migrate cleanup``."""
