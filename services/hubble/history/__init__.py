"""Stores past flows on disk, with the state that explains their verdicts (docs/history.md)."""
