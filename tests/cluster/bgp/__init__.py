"""BGP against FRR, with a client behind the router."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(external_host=True, secure=True, agent_settings=(("routes-refresh-seconds", "4"),))
