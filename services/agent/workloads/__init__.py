"""Pods and node as Kubernetes describes them (cilia.contracts.workloads)."""
