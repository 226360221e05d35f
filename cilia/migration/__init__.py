"""Predicts how a Cilium installation's objects and Helm values behave under Cilia. No I/O."""
