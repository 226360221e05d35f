"""The node's resolver for the names of Services and containers (docs/services/names.md)."""
