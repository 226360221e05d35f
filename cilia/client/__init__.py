"""Client library for a running cluster, shared by the CLI and the hubble component.

It sends requests (:mod:`.session`), evaluates the cluster's health (:mod:`.status`), and formats
the results as text. It never prints: progress and warnings go to a :class:`.reporter.Reporter`.

This file imports nothing, so that a command that only formats text does not load the NATS client.
"""
