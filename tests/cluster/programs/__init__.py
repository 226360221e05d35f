"""Tests that run real applications on hosts with an ordinary configuration."""

from laboratory.pool import Configuration, in_both_modes

CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2, external_host=True))
