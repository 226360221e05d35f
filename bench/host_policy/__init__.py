"""Benchmarks of policy for administrators: the host firewall, and tiers."""
