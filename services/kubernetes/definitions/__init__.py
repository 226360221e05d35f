"""Custom resources of Cilium's API group: their schemas, and their registration."""
