"""Parts of a service that owns tables whose truth is in etcd.

=============  ==================================================================================
config         settings that every such service has
resources      the connections that it opens first and closes last
mirror         etcd as the replica follows it, also through a restore
survivors      rows that a restore must not undo
vitals         whether the replica hears etcd and the bus
cache          keys of etcd folded into rows of tables: the words that caches and informer share
unreadable     values that this version can't read, left out
informer       the loop that follows etcd: folds keys into the service's cache and its tables
history        revisions of what people applied
leadership     work of the elected replica only: publishing, and loops
service        all loops of a replica, joined under the supervisor
=============  ==================================================================================
"""
