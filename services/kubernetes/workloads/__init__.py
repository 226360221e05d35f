"""Publishes data about Kubernetes pods, namespaces and nodes to the agents, through NATS.

:mod:`cilia.contracts.workloads` defines the published tables and their rows.

=========  =======================================================================================
pods       extracts the relevant fields of pods and namespaces, and a pod's workload; no I/O
rows       derives the table rows, and finds those that a change affects; no I/O
subsystem  the loop that publishes the rows
=========  =======================================================================================
"""
