"""Separate programs that check a node, or remove state from it."""
