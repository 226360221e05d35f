"""Tests of DNS-based policy with real resolvers and DNS servers."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
