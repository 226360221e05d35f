"""Coordinates encryption between nodes (docs/internals/encryption.md)."""
