"""Parses and validates the manifests that the loadbalancer component stores. No I/O.

These are Services, EndpointSlices, address pools, local redirect policies, and Cilium's L2
announcement and BGP objects.
"""
