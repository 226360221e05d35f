"""Passes the DNS names of Services and containers to ``cilia-dns`` (docs/guides/names.md)."""
