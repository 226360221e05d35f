"""Runs Cilium's own ``cilium connectivity test`` against Cilia."""
