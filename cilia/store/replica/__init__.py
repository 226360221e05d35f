"""Shared framework of the control-plane components that keep state in etcd and publish it on NATS.

Each replica of a component watches etcd and caches the state in memory. The replica that is elected
leader publishes the state. The package has these modules:

- ``config`` defines the settings that these components share.
- ``resources`` opens a replica's connections at startup, checks them, and closes them at shutdown.
- ``mirror`` watches etcd, and recovers when etcd is restored from a backup.
- ``live_rows`` writes live state, such as nodes and endpoints, back to etcd after a restore.
- ``witnesses`` asks agents whether that state is current.
- ``informer`` applies each change in etcd to the cache and to the published tables.
- ``cache`` defines the interface that a component's cache must implement.
- ``unreadable`` skips etcd values that this release cannot decode.
- ``history`` keeps the earlier revisions of the objects that users apply.
- ``leadership`` runs the tasks that only the leader performs, such as publishing.
- ``service`` starts and supervises all tasks of a replica.
"""
