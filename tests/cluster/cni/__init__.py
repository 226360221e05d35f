"""The CNI plugin, called directly and by real container runtimes."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(nodes=2)
