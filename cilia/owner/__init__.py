"""Shared framework of the control-plane components that keep state in etcd and publish it on NATS.

=============  ==================================================================================
config         settings common to these components
resources      connections, which are opened first and closed last
mirror         watches etcd, and handles a restore from a backup
restore_lock   held by the replica that writes rows again after a restore
survivors      rows that are written again after a restore
vitals         checks the replica's connections to etcd and the bus
cache          interface between the informer and a component's cache
unreadable     skips values that this version cannot decode
informer       the loop that applies etcd's changes to the cache and the tables
history        revision history of the objects that users apply
leadership     leader-only work: publishing, and other loops
service        runs all loops of a replica under the supervisor
=============  ==================================================================================
"""
