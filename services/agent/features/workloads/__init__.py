"""Applies Kubernetes data about this node and its pods (cilia.contracts.workloads)."""
