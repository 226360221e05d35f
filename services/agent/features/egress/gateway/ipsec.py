"""Keeps a gateway from sending clear text where the host's IPsec policies forbid it. No I/O.

The gateway's packets bypass the host's stack, which applies those policies. The kernel therefore
drops each packet that a policy covers. If that affects a group's destinations, the node also stops
serving the group, so that pods fail over and the status names the cause.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_network

from cilia.abi.structs import EgressExit
from cilia.contracts.egress import EgressPolicy
from cilia.model.egress.matching import Network, Selection, resolve_prefixes
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.datapath.netlink.xfrm import IpsecSelector
from services.agent.features.egress.gateway.desired import GroupPlan, withhold


def respect_ipsec(plan: GroupPlan, policy: EgressPolicy, selectors: Sequence[IpsecSelector]) -> GroupPlan:
    """Return the plan for a host whose outbound IPsec policies have these selectors."""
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
