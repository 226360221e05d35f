"""Keeps the history and the recorded flows on a volume (docs/internals/servers.md)."""
