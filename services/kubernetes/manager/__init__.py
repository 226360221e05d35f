"""Runs etcd and NATS on whichever nodes Kubernetes schedules them (docs/internals/servers.md).

One *manager* runs in each pod of the Deployment ``cilia-server``. It is also a certificate issuer.

==========  ======================================================================================
record      the valid etcd cluster and its members, in a ConfigMap
objects     the fields of Pods, Nodes and Deployments that the manager reads
context     the connections and watches that all loops share
local       starts and stops this pod's etcd and NATS, as the record says
leader      elects the leader, which runs all modules below
plan        decides on etcd's members, and on a rebuild; no I/O
members     carries out these decisions, and starts rescue pods on nodes that have etcd's data
probes      asks each etcd member for its health, and changes the member list
adoption    takes over the etcd of an earlier installation
contents    prepares a new etcd, and maintains the users and the saved state
scaling     fits the number of replicas to the nodes
refresh     makes kubelet update the pods' list of servers
==========  ======================================================================================
"""
