"""Helpers for tests and benchmarks of gateways."""
