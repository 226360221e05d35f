"""Registers this node, manages its blocks of pod addresses, and tracks the other nodes."""
