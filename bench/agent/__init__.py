"""Compares the CPU time and memory of an agent in a large cluster with those of a release."""
