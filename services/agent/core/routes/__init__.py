"""Maintains the node's kernel routes to pod networks."""
