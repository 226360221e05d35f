"""Feeds the node's BGP speaker, a separate BIRD process, and reports its state."""
