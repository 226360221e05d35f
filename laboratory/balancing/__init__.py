"""Helpers for load-balancing tests on a local cluster: manifests, backend servers and clients."""
