"""Compares Docker's containers with the agents' endpoints, and repairs the differences.

After the network driver restarts, this module reopens published ports, and deletes the endpoints of
containers that stopped meanwhile. It also connects containers that request an endpoint through
their labels. It reports problems to an agent, so that ``cilia status`` shows them.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.session import Session
from cilia.contracts import agent
from cilia.contracts.agent import CreateEndpoint, EndpointReference, EndpointState, LocalEndpoint
from cilia.contracts.docker import AGENT_DOCKER_REPORT, DockerReport
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.pod_names import MAX_ALIASES, select_dns_names
from cilia.docker.containers import CILIA_PREFIX, CLUSTER, DNS, NODE_LABEL, describe_endpoint, refuse_image_labels
from cilia.docker.desired import (
    ATTACHMENT_PREFIX,
    attachment_of,
    check_placement,
    endpoint_of,
    ports_of,
    select_node,
    uses_resolver,
)
from cilia.docker.engine import Container, NotConnectable, find_container, read_image_labels
from cilia.docker.host import Host
from cilia.docker.inventory import Member, Network, Summary, read_containers, read_networks
from cilia.docker.resolver import set_resolver
from cilia.errors import Failure, Refused, Unavailable

AGENT_SECONDS: Final = 3.0
CONTAINER_SECONDS: Final = 12.0


class _Node(NamedTuple):
    address: str
    endpoints: Sequence[LocalEndpoint]


class _Membership(NamedTuple):
    network: Network
    member: Member


class Reconciler:
    """Each call of :meth:`reconcile` is one round."""

    def __init__(self, session: Session, nodes: Sequence[NodeName], host: Host, *, driver: str) -> None:
        self._session = session
        self._nodes = nodes
        self._host = host
        self._driver = driver
        self._confirmed: set[str] = set()
        """Containers whose agent has seen their network namespace."""
        self._resolvers: dict[str, tuple[str, str]] = {}
        self._report = DockerReport(0)

    async def reconcile(self) -> None:
        """Run a round, log new problems, and send the report to the first node."""
        try:
            report = await self._repair()
        except Unavailable as error:
            report = DockerReport(self._report.containers, (str(error),))
        for problem in sorted(set(report.problems) - set(self._report.problems)):
            self._session.reporter.inform(problem)
        self._report = report
        await self._session.call_nodes(self._nodes[:1], AGENT_DOCKER_REPORT, report, AGENT_SECONDS)

    async def _repair(self) -> DockerReport:
        # Docker is read last, so a container that starts meanwhile never looks like a leftover.
        self._host.stopped.clear()
        exposed = self._host.containers
        nodes = dict(zip(self._nodes, await asyncio.gather(*map(self._read_node, self._nodes)), strict=True))
        running = await read_containers()
        networks = await read_networks(self._driver)
        members = {key: _Membership(net, each) for net in networks for key, each in (net.containers or {}).items()}
        alive = {attachment_of(each.member.endpoint_id) for each in members.values()} | {each.id for each in running}
        self._confirmed &= alive
        self._resolvers = {key: state for key, state in self._resolvers.items() if key in alive}
        for key in exposed - alive:
            self._host.withdraw(key)
        for endpoint in (each for node in nodes.values() if node for each in node.endpoints):
            if endpoint.attachment.startswith(ATTACHMENT_PREFIX) and endpoint.attachment not in alive:
                reference = EndpointReference(attachment=endpoint.attachment)
                await self._session.call_nodes([endpoint.node], agent.AGENT_ENDPOINT_DELETE, reference, AGENT_SECONDS)
        names = {each.name for each in networks}
        managed = [c for c in running if c.id in members or (self._is_labelled(c) and names.isdisjoint(c.networks))]
        problems = await asyncio.gather(*(self._check_container(each, members.get(each.id), nodes) for each in managed))
        unrouted = await self._host.route(prune=all(nodes.values()))
        return DockerReport(len(managed), (*sorted(filter(None, problems)), *unrouted.values()))

    async def _read_node(self, node: NodeName) -> _Node | None:
        with suppress(Failure):
            status = await self._session.call_node(node, agent.AGENT_STATUS, Empty(), AGENT_SECONDS)
            listed = await self._session.call_node(node, agent.AGENT_ENDPOINT_LIST, Empty(), AGENT_SECONDS)
            return _Node(status.ipv4, [each for each in listed.endpoints if each.state != EndpointState.DISCONNECTING])
        return None

    def _is_labelled(self, container: Summary) -> bool:
        labels, cluster = container.labels or {}, self._session.cluster
        return labels.get(CLUSTER, cluster) == cluster and any(key.startswith(CILIA_PREFIX) for key in labels)

    async def _check_container(
        self, container: Summary, joined: _Membership | None, nodes: Mapping[NodeName, _Node | None]
    ) -> str:
        """Repair one container, and return its problem or an empty string."""
        try:
            async with asyncio.timeout(CONTAINER_SECONDS):
                name = select_node(joined.network.options if joined else _label_options(container), self._nodes)
                if node := nodes[name]:  # otherwise its ports stay open, and the status names the agent
                    await self._connect(container, joined, name=name, node=node)
                check_placement(container, cluster=self._session.cluster, node=name)
        except NotConnectable as error:
            return str(error)
        except (Failure, TimeoutError) as error:
            return f"container {container.name!r}: {str(error) or 'Docker or the agent did not respond'}"
        return ""

    async def _connect(self, container: Summary, joined: _Membership | None, *, name: NodeName, node: _Node) -> None:
        key = attachment_of(joined.member.endpoint_id) if joined else container.id
        details = await find_container(container.id)
        netns = details.network_settings.sandbox_key
        if not details.state.pid or key in self._host.stopped:
            return
        endpoint = next((each for each in node.endpoints if each.netns == netns), None)
        if endpoint is None or (joined and key not in self._confirmed):
            wanted = await _build_request(container, details, joined)
            try:
                endpoint = await self._session.call_node(name, agent.AGENT_ENDPOINT_CREATE, wanted)
            except Refused:
                self._host.withdraw(key)  # another pod may get its address
                raise
            self._confirmed.add(key)
        elif not endpoint.owner:  # it was connected by an older version
            with suppress(Refused, NotConnectable):
                wanted = await _build_request(container, details, joined)
                if joined or (wanted.namespace, wanted.name) == (endpoint.namespace, endpoint.name):
                    await self._session.call_node(name, agent.AGENT_ENDPOINT_CREATE, wanted)
        if key not in self._host.stopped:
            await self._host.expose(key, ports_of(details), address=endpoint.ipv4, node_address=node.address)
            if uses_resolver(container, joined.network if joined else None):
                await self._ensure_resolver(container.id, details, endpoint)

    async def _ensure_resolver(self, container_id: str, details: Container, endpoint: LocalEndpoint) -> None:
        """Set the resolver of a container that joined by labels, once for each start."""
        state = endpoint.netns, endpoint.gateway
        if not endpoint.attachment and self._resolvers.get(container_id) != state:
            await set_resolver(self._session, container_id, endpoint)
            self._resolvers[container_id] = state
        if servers := details.host_config.dns:
            reason = f"the node's resolver replaces the container's DNS servers {', '.join(servers)}"
            raise NotConnectable(details.name, f"{reason}; remove them, or add the label {DNS}=docker")


async def _build_request(container: Summary, details: Container, joined: _Membership | None) -> CreateEndpoint:
    image_labels = await read_image_labels(container.image)
    if not joined:
        refuse_image_labels(container.name, container.labels or {}, image_labels)
        return describe_endpoint(container.name, container.labels or {}, details.netns(), image_labels=image_labels)
    wanted = endpoint_of(container, *joined, image_labels=image_labels, netns=details.network_settings.sandbox_key)
    if uses_resolver(container, joined.network):
        return replace(wanted, aliases=select_dns_names([*wanted.aliases, *details.dns_names])[:MAX_ALIASES])
    return wanted


def _label_options(container: Summary) -> dict[str, str]:
    """Return the network options that the labels of a container outside the driver stand for."""
    if container.networks != ["none"]:
        where = f"network {', '.join(container.networks)}" if container.networks else "another container's network"
        advice = "use a network with the driver cilia, or network_mode: none"
        raise NotConnectable(container.name, f"it has Cilia's labels, but runs without policy on {where}; {advice}")
    if not (node := (container.labels or {}).get(NODE_LABEL)):
        raise NotConnectable(container.name, f"it has network_mode: none, but no label {NODE_LABEL} to name its node")
    return {"node": node}
