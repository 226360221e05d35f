"""Converts Cilium's Helm values for IPAM and masquerading into Cilia's values."""

from collections.abc import Sequence
from ipaddress import ip_network
from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import any_networks, boolean, networks, number

_MODES: Final = {"cluster-pool": "pools", "kubernetes": "kubernetes", "multi-pool": "pools"}
_CLUSTER_POOLS: Final = {4: "10.0.0.0/8", 6: "fd00::/104"}
"""Cilium's default pod networks."""
AGENT_SWITCH: Final = "ipMasqAgent.enabled"
AGENT_CONFIG: Final = "ipMasqAgent.config"
_RESERVED_NETWORKS: Final = (
    *("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.0.0.0/24", "192.0.2.0/24", "192.88.99.0/24"),
    *("192.168.0.0/16", "198.18.0.0/15", "198.51.100.0/24", "203.0.113.0/24", "240.0.0.0/4"),
)
"""The ip-masq-agent exempts these only if it has no configuration at all."""
_LINK_LOCAL: Final = {"masqLinkLocal": "169.254.0.0/16", "masqLinkLocalIPv6": "fe80::/10"}
_FROM_POOL: Final = "nativeRoutingCIDRFromClusterPool"


def convert_addresses(to: Conversion, pod_networks: Sequence[str]) -> None:
    """Write ``ipam`` and the settings for masquerading."""
    mode = to.read("ipam.mode", str, "cluster-pool")
    if mode not in _MODES:
        to.report("ipam.mode", Support.UNSUPPORTED, f"Cilia has no mode {mode}; pods get addresses from its own pool")
    to.write("ipam.mode", _MODES.get(mode, "pools"), "ipam.mode")
    versions = [version for version in (4, 6) if to.read(f"ipv{version}.enabled", boolean, version == 4)]
    if not versions:
        to.report("ipv4.enabled", Support.UNSUPPORTED, "IPv6 is off too, but pods need an address; they get IPv4")
    elif 4 not in versions:
        to.report("ipv4.enabled", Support.DIFFERENT, "pods get no IPv4 address, but each node needs an IPv4 InternalIP")
    for version in versions:
        _convert_pool(to, mode, version, [each for each in pod_networks if ip_network(each).version == version])
    if versions == [6] and "ipv6" in to.values["ipam"]:
        to.write("ipam.ipv4", "")
    convert_masquerading(to, versions or [4])
    for version in (4, 6):
        to.accept("pods get addresses of the same families", f"ipv{version}.enabled")
        unused = (f"enableIPv{version}Masquerade", *_pool_keys("cluster-pool", version))
        to.accept("it has no effect with this address family and IPAM mode", *unused)


def _pool_keys(mode: str, version: int) -> tuple[str, str]:
    if mode == "multi-pool":
        pool = f"ipam.operator.autoCreateCiliumPodIPPools.default.ipv{version}"
        return f"{pool}.cidrs", f"{pool}.maskSize"
    return f"ipam.operator.clusterPoolIPv{version}PodCIDRList", f"ipam.operator.clusterPoolIPv{version}MaskSize"


def _convert_pool(to: Conversion, mode: str, version: int, chosen: list[str]) -> None:
    target, keys = f"ipam.ipv{version}", _pool_keys(mode, version)
    if mode == "kubernetes":
        _convert_pod_cidrs(to, version, chosen)
        return
    cidrs = chosen or to.read(keys[0], networks(version), [] if mode == "multi-pool" else [_CLUSTER_POOLS[version]])
    if not cidrs:
        to.report(target, Support.UNKNOWN, "the network of the IP pool 'default' is unknown; pass --pod-network")
        return
    if not chosen and cidrs == [_CLUSTER_POOLS[4]]:
        reason = (
            "10.0.0.0/8 contains the usual Service networks, so pods move to 10.244.0.0/16; "
            "pass --pod-network to choose another network"
        )
        to.report(keys[0], Support.DIFFERENT, reason)
        cidrs = ["10.244.0.0/16"]
    shortest, bits = max(ip_network(each).prefixlen for each in cidrs), ip_network(cidrs[0]).max_prefixlen
    length = to.read(keys[1], number(shortest, bits - 2), max(shortest, bits - 8))
    to.write(target, f"{'+'.join(cidrs)}/{length}", *keys)


def _convert_pod_cidrs(to: Conversion, version: int, chosen: list[str]) -> None:
    """Infer the cluster's pod network. Cilium uses only podCIDRs, so its values may omit it."""
    target, native = f"ipam.ipv{version}", f"ipv{version}NativeRoutingCIDR"
    cidrs = chosen or to.read(native, networks(version), list[str]())
    origin = "--pod-network" if chosen else native
    if not cidrs and version == 4 and to.installation.usual_network:
        cidrs, origin = [to.installation.usual_network], "the distribution's default"
    if not cidrs:
        advice = "Cilia needs the controller manager's --cluster-cidr; pass it as --pod-network"
        to.report(target, Support.UNKNOWN, advice)
        return
    length = max(24 if version == 4 else 64, *(ip_network(each).prefixlen for each in cidrs))
    value = f"{'+'.join(cidrs)}/{length}"
    advice = "it must match the controller manager's --cluster-cidr and --node-cidr-mask-size"
    to.report(target, Support.DIFFERENT, f"{value} is assumed from {origin}; {advice}")
    to.write(target, value)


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
