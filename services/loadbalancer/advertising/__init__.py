"""Computes each node's configuration for announcing addresses by L2 (ARP, NDP) and BGP.

It also computes the status conditions of the pools, L2 announcement policies and BGP objects.
"""
