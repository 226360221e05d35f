"""Host policies on real traffic. Every node is a network namespace with a strict rp_filter."""

from laboratory.pool import Configuration

PROBATION_SECONDS = 15
CLUSTER_CONFIG = Configuration(
    external_host=True,
    secure=True,
    agent_settings=(("host-firewall", "true"), ("policy-deny-response", "icmp")),
    policy_settings=(("host-firewall", "true"), ("host-probation-seconds", str(PROBATION_SECONDS))),
)
