"""Services under real traffic."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(external_host=True)
