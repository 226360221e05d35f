"""Policy by name, with real resolvers and real DNS servers."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
