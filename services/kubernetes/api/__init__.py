"""Minimal client library for the Kubernetes API server. It does not interpret the objects.

===========  =====================================================================================
config       server addresses and timeouts
resources    resource kinds and their URL paths
objects      fields common to all objects, lists and watch events
errors       request errors
credentials  credentials from a kubeconfig or the pod's service account
kubeconfig   the reader of a kubeconfig
kubelet      the init container that finds the API server of the node's kubelet
client       single requests, with failover, credential refresh and ``Retry-After``
writer       write requests, sent only while this replica is the leader
store        cache of one kind's objects, with change listeners; no I/O
reflector    the loop that lists and watches one kind into a store
===========  =====================================================================================
"""
