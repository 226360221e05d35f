"""Tests network policies offline, against a description of a cluster."""
