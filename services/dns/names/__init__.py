"""The node's resolver for the names of Services and containers (docs/guides/names.md)."""
