"""Fake etcd and NATS servers for the simulation. Cilia's real clients connect to them.

- ``nats``: the NATS protocol, with queue groups, "no responders", pings and slow consumers
- ``store``: etcd's state machine, with revisions, transactions, leases and compaction
- ``etcd``: the server around it, with a disk, lease expiry, watches and backups
- ``channel``: a replacement for the client's gRPC channel

tests/unit/laboratory/simulation/servers runs the same tests against the fake and the real servers.
"""
