"""Computes the Services and backends that agents receive, from the objects in etcd. No I/O."""
