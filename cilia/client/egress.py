"""Reads the egress gateway policies, and what the agents report about their gateways."""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.egress import EGRESS, EgressPolicy, EgressStatus, GatewayGroup, GatewayNode, ServedGroup
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.settings import PROCESS_SETTINGS_GET

FEATURE_OFF = "the egress gateway is off; set egressGateway.enabled (docs/guides/egress-gateway.md)"


class EgressGatewayView(Struct, frozen=True):
    """One gateway node of a policy. ``node`` is empty if a ``nodeSelector`` matches no node."""

    policy: str
    node: str
    addresses: tuple[str, ...]
    announce: str
    state: str
    """``active``, ``standby``, ``draining``, ``unreachable``, ``failed`` or ``unknown``; or
    ``ready`` while no pod uses the gateway or its standbys.
    """
    used_by: tuple[NodeName, ...] = ()
    """The nodes that send their new flows to it."""
    unreachable_from: tuple[NodeName, ...] = ()
    problems: tuple[str, ...] = ()


async def read_egress_policies(session: Session) -> dict[str, EgressPolicy] | None:
    """Return the policies by name; None if the feature is off."""
    found = await session.call(PROCESS_SETTINGS_GET.of(EGRESS.owner), Empty())
    is_on = any((each.name, each.value) == ("egress_gateway", "true") for each in found.settings)
    return await session.read(EGRESS) if is_on else None


def view_gateways(policy: EgressPolicy, reports: Mapping[NodeName, EgressStatus]) -> Iterator[EgressGatewayView]:
    """Yield the state of each gateway of a policy, given the reports of all agents that respond."""
    if policy.unknown:
        yield EgressGatewayView(policy.name, "", (), "", "unknown", problems=(policy.unknown,))
        return
    has_nodes = any(group.nodes for group in policy.groups)
    for group in policy.groups:
        if not group.nodes:
            problem = group.why_empty + ("" if has_nodes else ", so the packets are dropped")
            yield EgressGatewayView(policy.name, "", group.addresses, group.announce, "failed", problems=(problem,))
        yield from (_view_node(policy.name, group, node, reports) for node in group.nodes)


def _view_node(
    policy: str, group: GatewayGroup, node: GatewayNode, reports: Mapping[NodeName, EgressStatus]
) -> EgressGatewayView:
    uses = {name: each.used[group.id] for name, each in sorted(reports.items()) if group.id in each.used}
    used_by = tuple(name for name, use in uses.items() if use.gateway == node.name and not use.is_spare)
    unreachable_from = tuple(name for name, use in uses.items() if node.name not in use.responding)
    report = reports.get(node.name, EgressStatus())
    served = report.served.get(group.id, ServedGroup())
    problems = [
        served.problem,
        report.unannounced.get(group.id, ""),
        report.doubts.get(group.id, ""),
        *report.obstacles,
    ]
    problems += (
        f"{each.address} has no free port for {each.destination} ({count(each.drops, 'drop')})"
        for each in served.exhausted
    )
    if used_by:
        state = "active"
    elif served.problem:
        state = "failed"
    elif uses and len(unreachable_from) == len(uses):
        state = "unreachable"
    elif node.is_draining:
        state = "draining"
    else:
        state = "standby" if uses else "ready" if served.addresses else "unknown"
    addresses, texts = served.addresses or group.addresses, tuple(filter(None, problems))
    return EgressGatewayView(policy, node.name, addresses, group.announce, state, used_by, unreachable_from, texts)
