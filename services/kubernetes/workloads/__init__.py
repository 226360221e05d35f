"""Publishes data about Kubernetes pods, namespaces and nodes to the agents, through NATS.

:mod:`cilia.contracts.workloads` defines the published tables and their rows.

=========  =======================================================================================
pods       extracts the relevant fields of pods and namespaces; no I/O
owners     derives a pod's workload from its controller; no I/O
rows       derives the table rows, and finds those that a change affects; no I/O
subsystem  the loop that publishes the rows
=========  =======================================================================================
"""
