"""The command line against a cluster with TLS."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(secure=True)
