"""Passes the DNS names of Services and containers to ``cilia-dns`` (docs/services/names.md)."""
