"""Finds the clusters of a GitOps repository, with their objects and Cilium's values."""
