"""Parses and validates Kubernetes and Cilium network policies."""
