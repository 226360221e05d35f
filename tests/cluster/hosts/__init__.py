"""Tests on realistic hosts, with firewalls, several network devices, and devices that change."""

from laboratory.pool import Configuration, in_both_modes

CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2, external_host=True))
