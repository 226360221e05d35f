"""Exports per-connection traffic records from conntrack to the observers that request them."""
