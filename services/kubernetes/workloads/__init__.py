"""Pods, namespaces and nodes as the tables that agents read (cilia.contracts.workloads).

=========  =======================================================================================
pods       what is kept of a pod and of a namespace; pure
rows       rows of both tables, and which of them a change concerns; pure
subsystem  the loop that publishes them
=========  =======================================================================================
"""
