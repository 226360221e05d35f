"""HTTP and TLS policy on real traffic, with the Envoy of ``tools/bootstrap http``."""

from laboratory.pool import Configuration
from laboratory.programs.envoy import ENVOY

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True, agent_settings=(("proxy-envoy", str(ENVOY)),))
