"""Benchmarks of WireGuard encryption."""
