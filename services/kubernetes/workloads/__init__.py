"""Publishes pods, namespaces and nodes as the tables that agents read (cilia.contracts.workloads).

=========  =======================================================================================
pods       extracts the relevant fields of pods and namespaces; no I/O
owners     derives a pod's workload from its controller; no I/O
rows       derives the table rows, and finds those that a change affects; no I/O
subsystem  the loop that publishes the rows
=========  =======================================================================================
"""
