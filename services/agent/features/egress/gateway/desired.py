"""Computes how this node serves a gateway group: its addresses, devices, ports and peers."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from socket import inet_aton
from typing import Final

from cilia.abi.enums import EgressNatLimit
from cilia.abi.structs import EgressExit, EgressNatGroup
from cilia.contracts.egress import EgressPolicy, GatewayGroup
from cilia.model.egress.matching import Network, Selection, resolve_prefixes
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.base.datapath.loader.nat_ports import FIRST_PORT, LAST_PORT
from services.agent.base.datapath.netlink.xfrm import IpsecSelector
from services.agent.features.egress.gateway.host import Host

NO_EXIT: Final = EgressExit(bytes(16), 0, 0, 0, 0)
_ADDRESS_BYTES: Final = {4: 4, 6: 16}


@dataclass(frozen=True, slots=True)
class GroupPlan:
    """A group as this node would serve it once it has the mappings of its peers."""

    entry: EgressNatGroup
    is_floating: bool
    peers: tuple[str, ...]
    """Addresses of the other nodes that use the same egress addresses."""
    problem: str
    covered: tuple[IpsecSelector, ...] = ()
    """The packets from the egress addresses that the host's IPsec policies cover."""


def is_ready(entry: EgressNatGroup) -> bool:
    """Return True if the kernel answers the probes of a group."""
    return bool(entry.ipv4.is_ready or entry.ipv6.is_ready)


def withhold(entry: EgressNatGroup) -> EgressNatGroup:
    """Return an entry that keeps its mappings, but accepts no new flow and answers no probe."""
    return entry._replace(ipv4=entry.ipv4._replace(is_ready=0), ipv6=entry.ipv6._replace(is_ready=0))


def plan_group(
    group: GatewayGroup, host: Host, *, node: str, families: Collection[int], ports: Sequence[int] = ()
) -> GroupPlan:
    """Plan a group that lists ``node``.

    Args:
        families: IP versions of the policy's destinations. Only their problems are reported.
        ports: The setting ``egress_gateway_ports``.
    """
    named = {4: group.egress_ipv4, 6: group.egress_ipv6}
    versions = (each for each in named if each in families or named[each] or not group.addresses)
    exits = dict.fromkeys(named, (NO_EXIT, "")) | {each: _plan_exit(group, host, each) for each in versions}
    sharing = [each for each in group.nodes if group.is_floating or each.name == node]
    peers = tuple(each.ipv4 for each in sharing if each.name != node)[: EgressNatLimit.PEERS]
    first, last = ports or ((FIRST_PORT, LAST_PORT) if group.is_floating else host.nat_ports)
    count = last - first + 1
    own = max(count // len(sharing), 1)
    offset = [str(each.name) for each in sharing].index(node) * own % count
    packed = b"".join(map(inet_aton, peers)).ljust(4 * EgressNatLimit.PEERS, b"\0")
    entry = EgressNatGroup(exits[4][0], exits[6][0], packed, first, count, first + offset, own)
    problems = dict.fromkeys(exits[version][1] for version in sorted(families))
    return GroupPlan(entry, group.is_floating, peers, "; ".join(filter(None, problems)))


def _plan_exit(group: GatewayGroup, host: Host, version: int) -> tuple[EgressExit, str]:
    """Return the exit for one IP family, and why it is not ready."""
    try:
        address, device = _find_address(group, host, version)
    except LookupError as error:
        return NO_EXIT, str(error)
    default = host.default_devices.get(version, host.main_uplink)
    if not device or device in host.holders:
        device = default if default in host.carriers else host.main_uplink
    if device not in host.carriers:
        return NO_EXIT, f"{address} would leave through {host.names.get(device)}, which is not an uplink"
    needed = (device, host.main_uplink) if group.is_floating else (device,)  # copies use the tunnel
    down = [each for each in needed if not host.carriers.get(each, True)]
    found = EgressExit(parse_packed(address), device, device != default or bool(group.interface), not down, 0)
    return found, f"{host.names.get(down[0])} has no carrier" if down else ""


def _find_address(group: GatewayGroup, host: Host, version: int) -> tuple[str, int]:
    """Return a family's egress address, and its device or 0. Raises LookupError with the reason."""
    present = [each for each in host.addresses if len(each.address) == _ADDRESS_BYTES[version]]
    if named := group.egress_ipv4 if version == 4 else group.egress_ipv6:
        wanted = ip_address(named)
        if group.is_floating:
            near = (each for each in present if wanted in ip_network((each.address, each.prefix_bits), strict=False))
            return named, next((each.ifindex for each in near if each.ifindex in host.carriers), 0)
        if device := next((each.ifindex for each in present if each.address == wanted.packed), 0):
            return named, device
        raise LookupError(f"no device has the address {named}")
    if group.is_floating:
        raise LookupError(f"the policy names no IPv{version} egress address")
    if group.addresses:  # as in Cilium, the other family's address selects the device
        _, device = _find_address(group, host, 6 if version == 4 else 4)
    elif group.interface:
        device = next((index for index, name in host.names.items() if name == group.interface), 0)
        if not device:
            raise LookupError(f"there is no device {group.interface}")
    elif not (device := host.default_devices.get(version, 0)):
        raise LookupError(f"there is no IPv{version} default route")
    # The kernel lists the newest IPv6 address first, and adding one must not change the choice.
    for each in present if version == 4 else present[::-1]:
        if each.ifindex == device and not each.is_transient:
            return str(ip_address(each.address)), device
    raise LookupError(f"{host.names.get(device)} has no global IPv{version} address")


def respect_ipsec(plan: GroupPlan, policy: EgressPolicy, selectors: Sequence[IpsecSelector]) -> GroupPlan:
    """Return the plan for a host whose outbound IPsec policies have these selectors.

    The gateway's packets bypass the host's stack, which applies those policies. The kernel
    therefore drops each packet that a policy covers. If that affects a group's destinations, the
    node also stops serving the group, so that pods fail over and the status names the cause.
    """
    ipv4, ipv6 = (_narrow(selectors, each) for each in (plan.entry.ipv4, plan.entry.ipv6))
    if not (ipv4 or ipv6):
        return plan
    entry = plan.entry._replace(
        ipv4=plan.entry.ipv4._replace(has_ipsec=bool(ipv4)), ipv6=plan.entry.ipv6._replace(has_ipsec=bool(ipv6))
    )
    plan = replace(plan, entry=entry, covered=(*ipv4, *ipv6))
    prefixes = resolve_prefixes([Selection(policy, None)])
    conflict = next((each for each in plan.covered if _is_selected(each.destination, prefixes)), None)
    if conflict is None:
        return plan
    problem = (
        f"an IPsec policy covers packets from {conflict.source.network_address} to {conflict.destination}, "
        "which the gateway cannot encrypt; use a route-based VPN, or add that network to excludedCIDRs"
    )
    # Both families stop, because a node holds all floating addresses of a group or none.
    return replace(plan, entry=withhold(entry), problem="; ".join(filter(None, (plan.problem, problem))))


def _narrow(selectors: Sequence[IpsecSelector], way_out: EgressExit) -> list[IpsecSelector]:
    """Return the selectors that match an exit's address, with only that address as their source."""
    if not any(way_out.address):
        return []
    address = ip_address(ip_text(unpack_ip(way_out.address)))
    return sorted({each._replace(source=ip_network(address)) for each in selectors if address in each.source})


def _is_selected(network: Network, prefixes: Mapping[Network, Selection | None]) -> bool:
    """Return True if a policy with these prefixes applies to some address of a network."""
    overlapping = [each for each in prefixes if each.version == network.version and each.overlaps(network)]
    around = (each.prefixlen for each in overlapping if each.prefixlen <= network.prefixlen)
    nearest = max(around, default=0)
    return any(prefixes[each] for each in overlapping if each.prefixlen >= nearest)
