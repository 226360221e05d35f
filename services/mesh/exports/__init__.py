"""Our export: what remote clusters may read in our etcd (docs/mesh/exports.md).

========  ========================================================================================
choice    which of our nodes, identities, pods and backends are exported: pure
shares    backends of global services, from the loadbalancer's two tables: pure
backlog   what etcd lacks of that, in an order that readers can follow: pure
services  the loop that follows these tables, in every replica
exporter  the loop that writes the export and its pulse, in the elected one
========  ========================================================================================
"""
