"""The egress gateway on real traffic. Nodes have a strict rp_filter, and drop forwarded packets."""

from laboratory.egress.manifests import ENABLED
from laboratory.pool import Configuration, in_both_modes
from laboratory.programs.envoy import ENVOY

SWEEP_SECONDS = 2
BASE = Configuration(
    external_host=True,
    sweep_seconds=SWEEP_SECONDS,
    agent_settings=(*ENABLED.items(), ("proxy-envoy", str(ENVOY))),
    loadbalancer_settings=(*ENABLED.items(),),
)
CLUSTER_CONFIGS = in_both_modes(BASE)
