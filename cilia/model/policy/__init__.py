"""Parses network policies and computes their effect, without access to NATS, etcd or the kernel.

The policy component runs this code on the data in etcd. The CLI uses it to test policies offline,
against a file that describes a cluster.
"""
