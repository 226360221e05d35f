"""The export: the part of the local etcd that remote clusters may read (docs/mesh/exports.md).

========  ========================================================================================
choice    selects the nodes, identities, pods and backends to export; no I/O
shares    finds the backends of global Services in the loadbalancer's two tables; no I/O
backlog   orders the pending etcd writes so that readers can follow them; no I/O
Services  subscribes to the loadbalancer's tables, on every replica
exporter  writes the export and its sync marker (the *pulse*), on the leader
========  ========================================================================================
"""
