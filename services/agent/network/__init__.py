"""Connects this node to other nodes, other clusters and outside networks."""
