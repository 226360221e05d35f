"""Runs the control-plane components in one process, for small clusters (docs/sizing.md)."""
