"""Maintains the *export*: the part of the local etcd that remote clusters may read.

See docs/internals/mesh.md for the design.

========  ========================================================================================
choice    selects the nodes, identities, pods and backends to export; no I/O
shares    finds the backends of global Services in this cluster; no I/O
backlog   orders the pending etcd writes so that readers can follow them; no I/O
services  receives Services and backends from the loadbalancer component, on every replica
exporter  writes the export and the heartbeat that marks it as complete, on the leader
========  ========================================================================================
"""
