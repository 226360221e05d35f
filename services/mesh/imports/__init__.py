"""Imports the nodes, identities, endpoints and backends of remote clusters into the local etcd.

The data that a cluster shares is its *export*, and each record in it is a *row*. On the leader,
each export passes through these modules::

    follower   lists and watches the export
    proof      holds rows back until the export is marked as complete
    inbox      queues the updates
    admission  validates the rows, and enforces quotas
    store      writes the accepted rows, and the cluster status that ``timers`` computes

A remote cluster is not trusted (docs/internals/mesh.md). A row is identified by its key
relative to the export, such as ``endpoints/node1/7``.
"""
