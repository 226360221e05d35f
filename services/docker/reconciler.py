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

from cilia.client.docker.containers import (
    CILIA_PREFIX,
    CLUSTER,
    DNS,
    NODE_LABEL,
    describe_endpoint,
    refuse_image_labels,
)
from cilia.client.docker.engine import Container, NotConnectable, find_container, read_image_labels
from cilia.client.session import Session
from cilia.contracts import agent
from cilia.contracts.agent import CreateEndpoint, EndpointReference, EndpointState, LocalEndpoint
from cilia.contracts.docker import AGENT_DOCKER_REPORT, DockerReport
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure, Unavailable
from services.docker.desired import ATTACHMENT_PREFIX, attachment_of, check_labels, ports_of, select_node
from services.docker.endpoints import Endpoints
from services.docker.host import Host
from services.docker.inventory import Inventory, Summary, read_inventory
from services.docker.placement import Link, Placement
from services.docker.resolver import set_resolver

AGENT_SECONDS: Final = 3.0
CONTAINER_SECONDS: Final = 12.0


class _Node(NamedTuple):
    name: NodeName
    address: str
    endpoints: Sequence[LocalEndpoint]


class Reconciler:
    """Each call of :meth:`reconcile` is one round."""

    def __init__(
        self, session: Session, nodes: Sequence[NodeName], host: Host, *, endpoints: Endpoints, driver: str
    ) -> None:
        self._session = session
        self._nodes = nodes
        self._host = host
        self._driver = driver
        self._endpoints = endpoints
        self._image_labels: dict[str, dict[str, str]] = {}
        self._resolvers: dict[str, tuple[str, str]] = {}
        self._report = DockerReport(0)

    async def reconcile(self) -> None:
        """Run a round, log new problems, and send the report to the first node."""
        try:
            report = await self._repair()
        except Unavailable as error:
            report = replace(self._report, problems=(str(error),))
        for problem in sorted(set(report.problems) - set(self._report.problems)):
            self._session.reporter.inform(problem)
        self._report = report
        await self._session.call_nodes(self._nodes[:1], AGENT_DOCKER_REPORT, report, AGENT_SECONDS)

    async def _repair(self) -> DockerReport:
        # Docker is read last, so a container that starts meanwhile never looks like a leftover.
        self._host.changed.clear()
        exposed, with_choices = self._host.containers, self._host.choices.containers
        nodes = dict(zip(self._nodes, await asyncio.gather(*map(self._read_node, self._nodes)), strict=True))
        inventory = await read_inventory(self._driver)
        names = {each.id: each.name for each in inventory.containers}
        self._host.choices.forget(with_choices - names.keys())
        await self._remove_leftovers(inventory, exposed, nodes)
        running = (Placement(each, inventory) for each in inventory.containers if each.is_running)
        own = {each.name for each in inventory.networks}
        managed = [
            p for p in running if p.links or (self._is_labelled(p.container) and own.isdisjoint(p.container.networks))
        ]
        problems = await asyncio.gather(*(self._check_container(each, nodes) for each in managed))
        unrouted = await self._host.route(prune=all(nodes.values()))
        ports = tuple(self._host.published(names))
        return DockerReport(len(managed), (*sorted(filter(None, problems)), *unrouted.values()), ports)

    async def _remove_leftovers(
        self, inventory: Inventory, exposed: set[str], nodes: Mapping[NodeName, _Node | None]
    ) -> None:
        alive = {attachment_of(m.endpoint_id) for each in inventory.networks for m in (each.containers or {}).values()}
        alive |= {key for each in inventory.containers if each.is_running for key in (each.id, each.image)}
        self._endpoints.retain(alive | self._host.changed)
        self._image_labels = {key: labels for key, labels in self._image_labels.items() if key in alive}
        self._resolvers = {key: state for key, state in self._resolvers.items() if key in alive}
        for key in exposed - alive:
            self._host.withdraw(key)
        for endpoint in (each for node in nodes.values() if node for each in node.endpoints):
            if endpoint.attachment.startswith(ATTACHMENT_PREFIX) and endpoint.attachment not in alive:
                reference = EndpointReference(attachment=endpoint.attachment)
                await self._session.call_nodes([endpoint.node], agent.AGENT_ENDPOINT_DELETE, reference, AGENT_SECONDS)

    async def _read_node(self, node: NodeName) -> _Node | None:
        with suppress(Failure):
            status = await self._session.call_node(node, agent.AGENT_STATUS, Empty(), AGENT_SECONDS)
            listed = await self._session.call_node(node, agent.AGENT_ENDPOINT_LIST, Empty(), AGENT_SECONDS)
            return _Node(
                node, status.ipv4, [each for each in listed.endpoints if each.state != EndpointState.DISCONNECTING]
            )
        return None

    def _is_labelled(self, container: Summary) -> bool:
        labels, cluster = container.labels or {}, self._session.cluster
        return labels.get(CLUSTER, cluster) == cluster and any(key.startswith(CILIA_PREFIX) for key in labels)

    async def _check_container(self, placement: Placement, nodes: Mapping[NodeName, _Node | None]) -> str:
        """Repair one container, and return its problem or an empty string."""
        container, links = placement.container, placement.links
        try:
            async with asyncio.timeout(CONTAINER_SECONDS):
                name = select_node(links[0].network.options if links else _label_options(container), self._nodes)
                if node := nodes[name]:  # otherwise its ports stay open, and the status names the agent
                    details = await find_container(container.id)
                    if details.state.pid:
                        await (self._connect_links if links else self._connect_labelled)(placement, details, node)
                if links:
                    placement.check(cluster=self._session.cluster, nodes=self._nodes)
                else:
                    check_labels(container, cluster=self._session.cluster, node=name)
        except NotConnectable as error:
            return str(error)
        except (Failure, TimeoutError) as error:
            return f"container {container.name!r}: {str(error) or 'Docker or the agent did not respond'}"
        return ""

    async def _connect_links(self, placement: Placement, details: Container, node: _Node) -> None:
        """Update the endpoint and the ports of each link, even if another link fails."""
        container, failures = placement.container, []
        if container.image not in self._image_labels:
            self._image_labels[container.image] = await read_image_labels(container.image)
        for link in placement.links:
            try:
                await self._connect_link(placement, link, details=details, node=node)
            except Failure as failure:
                failures.append(failure)
        if failures:
            raise failures[0]
        if placement.resolver == "cilia":
            _check_dns_servers(details)
        if ports_of(details) and all(each.internal for each in placement.networks):
            raise NotConnectable(container.name, "its ports are not published, because all its networks are internal")

    async def _connect_link(self, placement: Placement, link: Link, *, details: Container, node: _Node) -> None:
        if self._is_stale(placement):
            return
        container, key = placement.container, link.attachment
        aliases = details.dns_names(link.network.name) if placement.resolver != "docker" else ()
        labels, netns = self._image_labels[container.image], details.network_settings.sandbox_key
        wanted = placement.request(link, image_labels=labels, netns=netns, aliases=aliases)
        endpoint = next((each for each in node.endpoints if each.attachment == key), None)
        try:
            if endpoint is None:
                self._host.withdraw(key)  # another pod may have its address
                await self._endpoints.claim_subnets(node.name, link.network.subnets)
            if endpoint is None or not self._endpoints.is_current(wanted, endpoint):
                endpoint = await self._endpoints.apply(node.name, wanted)
        finally:
            if endpoint and not self._is_stale(placement):
                ports = () if link.network.internal else ports_of(details)
                await self._host.expose(
                    key, ports, address=endpoint.ipv4, node_address=node.address, container_id=container.id
                )

    def _is_stale(self, placement: Placement) -> bool:
        """Return True if its links changed in this round. Docker's event starts another round."""
        return any(each.attachment in self._host.changed for each in placement.links)

    async def _connect_labelled(self, placement: Placement, details: Container, node: _Node) -> None:
        container = placement.container
        endpoint = next((each for each in node.endpoints if each.netns == details.network_settings.sandbox_key), None)
        if endpoint is None:
            self._host.withdraw(container.id)  # another pod may have its address
            wanted = await _describe_labelled(container, details)
            endpoint = await self._session.call_node(node.name, agent.AGENT_ENDPOINT_CREATE, wanted)
        await self._host.expose(container.id, ports_of(details), address=endpoint.ipv4, node_address=node.address)
        if placement.resolver == "cilia":
            state = endpoint.netns, endpoint.gateway
            if self._resolvers.get(container.id) != state:  # once for each start
                await set_resolver(self._session, container.id, endpoint)
                self._resolvers[container.id] = state
            _check_dns_servers(details)


def _check_dns_servers(details: Container) -> None:
    if servers := details.host_config.dns:
        reason = f"the node's resolver replaces the container's DNS servers {', '.join(servers)}"
        raise NotConnectable(details.name, f"{reason}; remove them, or add the label {DNS}=docker")


async def _describe_labelled(container: Summary, details: Container) -> CreateEndpoint:
    image_labels = await read_image_labels(container.image)
    refuse_image_labels(container.name, container.labels or {}, image_labels)
    return describe_endpoint(container.name, container.labels or {}, details.netns(), image_labels=image_labels)


def _label_options(container: Summary) -> dict[str, str]:
    """Return the network options that the labels of a container outside the driver stand for."""
    if container.networks != ["none"]:
        where = f"network {', '.join(container.networks)}" if container.networks else "another container's network"
        advice = "use a network with the driver cilia, or network_mode: none"
        raise NotConnectable(container.name, f"it has Cilia's labels, but runs without policy on {where}; {advice}")
    if not (node := (container.labels or {}).get(NODE_LABEL)):
        raise NotConnectable(container.name, f"it has network_mode: none, but no label {NODE_LABEL} to name its node")
    return {"node": node}
