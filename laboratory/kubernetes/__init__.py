"""Kubernetes on one machine: the real API server, a real cluster of two nodes, and a double."""
