"""Replicates tables from a control-plane component to its subscribers, such as agents, over NATS.

A table is a key-value map that is divided into *shards*, so that a subscriber receives only the
rows that it needs. The subscriber loads a *snapshot*, and then applies *deltas*. A periodic
*beacon* lists the recently changed shards, so that lost deltas are detected. The tables are defined
in :mod:`cilia.contracts.tables`.

=================  ================================================================================
changelog          publisher, no I/O: rows by shard, a log of recent changes, deltas and beacons
heads              publisher, no I/O: the sequence of each shard's latest change
batches            publisher, no I/O: combines many shards' deltas into one message per subscriber
beacons            publisher, no I/O: the timing, coverage and size limit of beacons
snapshots          publisher, no I/O: encodes snapshots in chunks, and caches them
snapshot_server    publisher, loop: serves snapshot requests, on every replica
publisher          publisher, loops: sends deltas and beacons, on the leader
shard              subscriber, no I/O: turns one shard's deltas, beacons and snapshots into changes
shards             subscriber, no I/O: all subscribed shards
resync             subscriber, no I/O: schedules snapshot requests, with jitter and backoff
snapshot_requests  subscriber, no I/O: tracks requests in flight, and assembles their chunks
changes            subscriber: queues changes for the reader, and keeps transactions together
subscriber         subscriber, loop: receives messages and requests snapshots
wire               both: encodes rows as msgpack, within the message size limit of NATS
=================  ================================================================================
"""
