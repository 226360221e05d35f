"""Probes the network paths to other nodes, and responds to their probes."""
