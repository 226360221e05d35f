"""Joins Cilia's nodes with those that still run Cilium (docs/internals/beside-cilium.md)."""
