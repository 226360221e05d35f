"""Allocates IDs, addresses and ports to Services. No I/O.

The allocations are tentative until the change that needs them is stored in etcd.
"""
