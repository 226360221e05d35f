"""Loads the BPF data plane, and gives all features access to the kernel."""
