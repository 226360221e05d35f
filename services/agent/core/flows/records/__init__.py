"""Exports per-connection traffic counts from conntrack to the clients that subscribe to them."""
