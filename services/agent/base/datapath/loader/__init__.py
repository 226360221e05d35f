"""Loads the BPF programs, and attaches them to the node's devices and cgroups."""
