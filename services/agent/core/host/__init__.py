"""Tracks the node's own IP addresses, and publishes them to the data and control planes."""
