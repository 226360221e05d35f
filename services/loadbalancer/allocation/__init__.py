"""Allocates Service IDs, addresses and ports in an uncommitted draft of the state. No I/O."""
