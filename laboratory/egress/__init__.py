"""Helpers for the tests and the benchmark of the egress gateway."""
