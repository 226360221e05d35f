"""Runs the control plane in one process, for small clusters (docs/operations/sizing.md)."""
