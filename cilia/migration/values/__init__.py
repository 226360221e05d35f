"""Converts Cilium's Helm values, or its ConfigMap, into values of Cilia's chart."""
