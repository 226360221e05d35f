"""Clients and echo servers for checking reachability.

Agents use them for ``cilia connectivity test``, and so do the tests.
"""
