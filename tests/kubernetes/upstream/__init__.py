"""Kubernetes' own end-to-end specs of policies and services, against a real cluster with Cilia."""
