"""Serves list and watch in JSON from the tables of a component (docs/internals/tables.md)."""
