"""Stores past flows on disk, with the state that explains them (docs/guides/hubble.md)."""
