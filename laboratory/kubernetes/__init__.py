"""Kubernetes for tests on one machine: a real API server, a two-node cluster, a fake API server."""
