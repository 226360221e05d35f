"""Keeps a component's state in etcd, and runs its replicas."""
