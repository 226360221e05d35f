"""Asks the nodes that would balance a flow which backends they would give it."""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from cilia.client.service_names import as_address
from cilia.client.session import Session
from cilia.client.verdicts.dns_cache import MAX_PODS
from cilia.client.verdicts.frontend_lookup import Target, addresses_of
from cilia.contracts.loadbalancer import AGENT_SERVICES_TRACE, NodePath, ServiceTraced, TracedBackend, TraceService
from cilia.contracts.messages import ProblemCode
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import Refused


class Client(NamedTuple):
    """The source of a flow, and the node that selects its backend."""

    name: str
    addresses: tuple[str, ...]
    node: Node
    is_external: bool = False


class Trace(NamedTuple):
    """How a node treats one client's flow.

    Attributes:
        traced: None if the node has no such frontend.
        path: Set if the client's own node does not translate the flow, and sends it to ``node``.
    """

    client: Client
    node: Node
    flow: TraceService
    traced: ServiceTraced | None
    path: NodePath | None = None

    @property
    def is_translated(self) -> bool:
        """Whether a frontend takes the flow. A redirect without backends lets it pass unchanged."""
        return self.traced is not None and (self.traced.frontend != "LocalRedirect" or bool(self.traced.backends))

    @property
    def backends(self) -> list[TracedBackend]:
        """The backends that can get the flow. Loads change too fast to exclude a backend."""
        found = self.traced.backends if self.traced else ()
        if not any(each.chance for each in found):
            return []
        return [each for each in found if each.chance or (each.flows is not None and not each.why_not)]


def find_clients(
    source: str, pods: Sequence[Endpoint], target: Target, nodes: Sequence[Node], serving: Collection[str]
) -> list[Client]:
    """Return the clients that a source stands for; none if it has no address or no node.

    Args:
        serving: The nodes with backends. They attract external clients under every traffic policy.
    """
    by_name = {str(each.name): each for each in nodes}
    if pods:
        known = (each for each in pods[:MAX_PODS] if each.node in by_name)
        return [Client(f"{each.namespace}/{each.name}", (each.ipv4, each.ipv6), by_name[each.node]) for each in known]
    if node := by_name.get(source):
        return [Client(source, addresses_of(node), node)]
    if not as_address(source):
        return []
    entrances = [target.node] if target.node else [each for each in nodes if each.name in serving] or nodes[:1]
    return [Client(source, (source,), each, is_external=True) for each in entrances[:MAX_PODS]]


async def trace_clients(session: Session, clients: Sequence[Client], target: Target) -> list[Trace]:
    """Trace each client's flows to a target. Return nothing if an agent does not respond."""
    asking = (
        session.try_lookup(f"which backends {client.node.name} selects", trace_flow(session, client, flow, target.node))
        for client in clients
        for flow in _flows(client, target)
    )
    found = await asyncio.gather(*asking)
    return [each for each in found if each] if all(found) else []


def _flows(client: Client, target: Target) -> Iterator[TraceService]:
    addresses: Sequence[str] = (target.address,)
    number = target.port
    if not target.address and target.frontend:
        row = target.frontend.service
        addresses, port = row.cluster_ips, row.ports[target.frontend.place]
        if client.is_external and (public := row.balancer_ips + row.external_ips):
            addresses = public
        elif client.is_external and (port.node_port or port.host_port):
            addresses, number = (client.node.ipv4, client.node.ipv6), port.node_port or port.host_port
    for address in filter(None, addresses):
        if source := next((each for each in client.addresses if each and (":" in each) == (":" in address)), ""):
            yield TraceService(source, address, number, target.protocol, is_external=client.is_external)


async def trace_flow(session: Session, client: Client, flow: TraceService, owner: Node | None) -> Trace:
    """Ask the client's node, and for a host port also ``owner``, which has the flow's address."""
    is_elsewhere = owner is not None and owner != client.node
    own = await _ask(session, client.node, replace(flow, wants_path=is_elsewhere))
    if owner is None or not is_elsewhere or (own and not own.path):
        return Trace(client, client.node, flow, own)
    flow = replace(flow, is_external=True)  # only its own node serves a hostPort
    traced, path = await _ask(session, owner, flow), own.path if own else None
    keeps_addresses = client.node.keeps_pod_addresses and owner.keeps_pod_addresses
    if flow.source in addresses_of(client.node):  # a node that masquerades cannot be told from its pods
        path = NodePath.ROUTED if keeps_addresses else NodePath.MASQUERADED
    elif path is None and traced:
        path = NodePath.ROUTED if keeps_addresses or client.node.routing == "native" else NodePath.MASQUERADED
        session.reporter.warn(f"the agent of {client.node.name} did not report it, so the flow is assumed to be {path}")
    return Trace(client, owner, flow, traced, path)


async def _ask(session: Session, node: Node, flow: TraceService) -> ServiceTraced | None:
    try:
        return await session.call_node(node.name, AGENT_SERVICES_TRACE, flow)
    except Refused as refused:
        if refused.problem.code is not ProblemCode.NOT_FOUND:
            raise
        return None
