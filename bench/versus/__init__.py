"""Compares Cilia with a real Cilium, on the same work within one run."""
