"""Deletes expired conntrack entries, and maintains each endpoint's conntrack quota."""
