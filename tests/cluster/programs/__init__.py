"""Cilia on hosts as people have them: firewalls, several devices, and devices that change."""

from laboratory.pool import Configuration, in_both_modes

CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2, external_host=True))
