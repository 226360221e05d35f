"""Connects the pods of this node."""
