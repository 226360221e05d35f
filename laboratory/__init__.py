"""Helpers for tests and benchmarks. They build on :mod:`cilia.cli.localcluster` and are not
shipped.
"""
