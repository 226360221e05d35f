"""Reads the state of the nodes' host firewalls from the policy component and from the agents."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.client.session import READ_SECONDS, Session
from cilia.contracts.flows import RecordedFlow
from cilia.contracts.host_policy import AGENT_HOST_FIREWALL, POLICY_HOSTS, Host, HostFirewall, InspectHost, ListHosts
from cilia.contracts.ids import NodeName
from cilia.runtime.errors import Failure, NoResponders
from cilia.runtime.text.lists import join_few

MAX_INSPECTED: Final = 50
"""Number of agents that one command asks for their sockets."""


class FirewallOff(Failure):
    """A command needs the host firewall, which is off."""

    exit_code = 2

    def __init__(self, what: str) -> None:
        super().__init__(f"{what}: the host firewall is off; set hostFirewall.enabled (docs/guides/host-firewall.md)")


async def list_hosts(session: Session, nodes: Iterable[NodeName] = ()) -> list[Host] | None:
    """Return some nodes, or all. Return None if the host firewall is off."""
    request, hosts = ListHosts(tuple(nodes)), list[Host]()
    while (page := await session.call(POLICY_HOSTS, request)).is_enabled:
        hosts += page.hosts
        if not page.next:
            return hosts
        request = replace(request, after=page.next)
    return None


async def find_hosts(session: Session) -> list[Host] | None:
    """Return all nodes; None if the host firewall is off, or its component is down."""
    try:
        return await list_hosts(session)
    except NoResponders:
        return None


async def inspect_hosts(session: Session, nodes: Sequence[NodeName]) -> dict[NodeName, HostFirewall]:
    """Return the firewalls and sockets of the first nodes, and warn about all that is missing."""
    warn = session.reporter.warn
    if len(nodes) > MAX_INSPECTED:
        warn(f"only {MAX_INSPECTED} of {len(nodes):,} nodes are asked for their open connections and ports")
    request = InspectHost(with_connections=True)
    responses = await session.call_nodes(nodes[:MAX_INSPECTED], AGENT_HOST_FIREWALL, request, READ_SECONDS)
    found = {node: each for node, each in responses.items() if isinstance(each, HostFirewall)}
    if silent := sorted(responses.keys() - found.keys()):
        warn(f"failed to list the open connections and ports of {join_few(silent)}: {responses[silent[0]]}")
    if busy := sorted(node for node, each in found.items() if each.omitted_connections):
        warn(f"{join_few(busy)} listed only some open connections, because there are too many")
    return found


async def add_node_labels(session: Session, flows: list[RecordedFlow]) -> list[RecordedFlow]:
    """Return flows with the current labels of the nodes whose host policy evaluated them."""
    if not any(flow.node for flow in flows):
        return flows
    labels = {str(each.node): tuple(sorted((each.labels or {}).items())) for each in await find_hosts(session) or ()}
    return [flow.with_node_labels(labels[flow.node]) if flow.node in labels else flow for flow in flows]
