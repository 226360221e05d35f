"""Keeps a copy of the etcd keys that nothing else can supply (docs/internals/servers.md)."""
