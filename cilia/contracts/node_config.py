"""The agent's settings that a CiliumNodeConfig may override on some nodes."""

from typing import Final

from cilia.contracts.tables import Row

OVERRIDABLE: Final = {
    "bpf-lb-acceleration": "balancer.xdp",
    "bpf-lb-sock-hostns-only": "balancer.sockets",
    "bpf-map-dynamic-size-ratio": "maps.memory_share",
    "debug": "log.level",
    "devices": "uplinks",
    "enable-endpoint-lockdown-on-policy-overflow": "endpoint_lockdown_on_policy_overflow",
    "enable-host-legacy-routing": "host_routing",
    "mtu": "mtu",
    "policy-deny-response": "policy_deny_response",
    "tofqdns-dns-reject-response-code": "dns.denial",
}
"""Cilium's key -> the agent's setting. Agents refuse all other settings, so an override can never
name a file, a program or a server.
"""


class Override(Row, frozen=True):
    """A setting of one node."""

    setting: str
    value: str
    """In the syntax of a flag."""
    source: str
    """Name of the CiliumNodeConfig."""
