"""Converts Cilium's values for masquerading, and the configuration of its ip-masq-agent."""

from collections.abc import Sequence
from ipaddress import ip_network
from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import any_networks, boolean, networks

AGENT_SWITCH: Final = "ipMasqAgent.enabled"
AGENT_CONFIG: Final = "ipMasqAgent.config"
_RESERVED_NETWORKS: Final = (
    *("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.0.0.0/24", "192.0.2.0/24", "192.88.99.0/24"),
    *("192.168.0.0/16", "198.18.0.0/15", "198.51.100.0/24", "203.0.113.0/24", "240.0.0.0/4"),
)
"""The ip-masq-agent exempts these only if it has no configuration at all."""
_LINK_LOCAL: Final = {"masqLinkLocal": "169.254.0.0/16", "masqLinkLocalIPv6": "fe80::/10"}
_FROM_POOL: Final = "nativeRoutingCIDRFromClusterPool"


def convert_masquerading(to: Conversion, versions: Sequence[int]) -> None:
    """Write the settings ``masquerade`` and ``masquerade_exclude``."""
    keys = {version: f"enableIPv{version}Masquerade" for version in versions}
    off = [version for version, key in keys.items() if not to.read(key, boolean, True)]
    sources = ["ipv4NativeRoutingCIDR", "ipv6NativeRoutingCIDR"]
    excluded = [cidr for each in (4, 6) for cidr in to.read(f"ipv{each}NativeRoutingCIDR", networks(each), list[str]())]
    if to.read(AGENT_SWITCH, boolean, False):
        sources += (AGENT_SWITCH, *(f"{AGENT_CONFIG}.{name}" for name in ("nonMasqueradeCIDRs", *_LINK_LOCAL)))
        excluded += (each for each in _read_agent(to) if ip_network(each).version in versions)
    excluded += ["0.0.0.0/0" if version == 4 else "::/0" for version in off]
    if len(off) == len(versions):
        to.write("agent.settings.masquerade", False, *keys.values(), *sources)
    elif excluded:
        to.write(
            "agent.settings.masquerade_exclude", [*dict.fromkeys(excluded)], *sources, *(keys[each] for each in off)
        )
    to.accept("Cilia masquerades by default", *keys.values(), *sources, AGENT_SWITCH)
    to.accept("Cilia never masquerades traffic to the pod networks", _FROM_POOL)
    to.accept("Cilium ignores it", f"{AGENT_CONFIG}.resyncInterval")


def _read_agent(to: Conversion) -> list[str]:
    local = [cidr for name, cidr in _LINK_LOCAL.items() if not to.read(f"{AGENT_CONFIG}.{name}", boolean, False)]
    if any(key.startswith(f"{AGENT_CONFIG}.") for key in to.installation.given):
        return to.read(f"{AGENT_CONFIG}.nonMasqueradeCIDRs", any_networks, list[str]()) + local
    detail = "no ConfigMap ip-masq-agent was found, so masquerade_exclude lists Cilium's default: the reserved networks"
    to.report(AGENT_SWITCH, Support.DIFFERENT, detail)
    return [*_RESERVED_NETWORKS, *local]
