"""Serves Docker's remote network driver protocol (moby: libnetwork/docs/remote.md).

Docker first calls ``CreateEndpoint``, which must return IP addresses although the container is
still unknown. When Docker calls ``Join``, the container can be looked up, so the driver creates
Cilia's endpoint then. ``Join`` returns once policy is enforced. Docker then moves the network
device into the container, and starts the container's process. It repeats both calls for each
network of the container (:mod:`.placement`).
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from cilia.client.docker.engine import read_image_labels
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_ENDPOINT_LIST, AGENT_STATUS, EndpointState, LocalEndpoint, staged_interface
from cilia.contracts.docker import AGENT_DOCKER_ADDRESSES, AGENT_DOCKER_SUBNETS, ChangeSubnets
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.runtime.errors import BadInput, Failure, Refused, Unavailable
from services.docker.desired import Port, attachment_of, parse_port, select_node
from services.docker.endpoints import DELETE_SECONDS, Endpoints
from services.docker.host import Host
from services.docker.inventory import Inventory, read_inventory, read_network, read_networks
from services.docker.placement import Link, Placement
from services.docker.resolver import set_resolver

_OPTION_PREFIX: Final = "com.docker.network."
_CONNECTED_ROUTE: Final = 1
_SPARE_GATEWAYS: Final = IPv4Address("169.254.64.0"), 1 << 14
"""First address and size of the range for the gateways of a container's further links."""
_FIXED_RESPONSES: Final[dict[str, dict[str, Any]]] = {
    "Activate": {"Implements": ["NetworkDriver"]},
    "GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "EndpointOperInfo": {"Value": {}},
    **{call: {} for call in ("Leave", "DiscoverNew", "DiscoverDelete")},
    **{f"{verb}ExternalConnectivity": {} for verb in ("Program", "Revoke")},
}
"""Responses to the calls that need no work."""


class _Request(Struct, rename="pascal"):
    network_id: str = field(name="NetworkID")
    endpoint_id: str = field(name="EndpointID", default="")
    pools: list[dict[str, Any]] | None = field(name="IPv4Data", default=None)
    pools6: list[dict[str, Any]] | None = field(name="IPv6Data", default=None)
    interface: dict[str, str] | None = None
    sandbox_key: str = ""
    options: dict[str, Any] | None = None

    def option(self, name: str) -> Any:
        return (self.options or {}).get(_OPTION_PREFIX + name)


class Plugin:
    """Responds to Docker's calls."""

    def __init__(
        self, session: Session, nodes: Sequence[NodeName], host: Host, *, endpoints: Endpoints, driver: str
    ) -> None:
        self._endpoints = endpoints
        self._driver = driver
        self._session = session
        self._nodes = nodes
        self._host = host
        self._handlers: dict[str, Callable[[_Request], Awaitable[dict[str, Any]]]] = {
            "CreateNetwork": self._create_network,
            "DeleteNetwork": self._delete_network,
            "CreateEndpoint": self._create_endpoint,
            "Join": self._join,
            "DeleteEndpoint": self._delete_endpoint,
        }

    async def respond(self, call: str, body: bytes) -> dict[str, Any] | None:
        """Return the response to a call, or None if it is unknown. Docker shows errors to users."""
        if call not in self._handlers:
            return _FIXED_RESPONSES.get(call)
        try:
            return await self._handlers[call](msgspec.json.decode(body, type=_Request))
        except (Failure, msgspec.DecodeError) as error:
            return {"Err": f"cilia: {error}"}

    async def _create_network(self, request: _Request) -> dict[str, Any]:
        node = select_node(request.option("generic"), self._nodes)
        if not request.pools:
            raise BadInput("enable_ipv4: false", "containers need an IPv4 address; remove the option")
        if subnets := _subnets_of(request.pools6):
            raise BadInput(f"subnet {subnets[0]}", "Cilia assigns the IPv6 addresses; remove it and enable_ipv6")
        try:
            await self._endpoints.claim_subnets(node, _subnets_of(request.pools))
        except Refused as error:
            advice = 'To let Cilia assign the addresses, use ipam: {driver: "null"}, or --ipam-driver null'
            raise BadInput("ipam", f"{error}. {advice}") from error
        return {}

    async def _delete_network(self, request: _Request) -> dict[str, Any]:
        with suppress(Unavailable):  # a node also returns an unused subnet by itself
            others = (each for each in await read_networks(self._driver) if each.id != request.network_id)
            release = ChangeSubnets(release_except=tuple(subnet for each in others for subnet in each.subnets))
            await self._session.call_nodes(self._nodes, AGENT_DOCKER_SUBNETS, release, DELETE_SECONDS)
        return {}

    async def _create_endpoint(self, request: _Request) -> dict[str, Any]:
        if mac := (request.interface or {}).get("MacAddress"):
            raise BadInput(f"mac_address {mac}", "Cilia assigns the MAC address; remove the option")
        for key, value in (request.options or {}).items():
            if not key.startswith(_OPTION_PREFIX) or key.endswith(".ifname"):
                raise BadInput(
                    f"driver option {key}={value}",
                    "driver options are not supported on a container; set them on its network",
                )
        node = select_node((await read_network(request.network_id)).options, self._nodes)
        free = await self._session.call_node(node, AGENT_DOCKER_ADDRESSES, Empty())
        if not free.ipv4:
            raise BadInput(f"node {node!r}", "it has no IPv4 pool, which the Docker network driver needs")
        ipv4 = "" if (request.interface or {}).get("Address") else f"{free.ipv4}/32"  # a subnet has priority
        return {"Interface": {"Address": ipv4, "AddressIPv6": free.ipv6 and f"{free.ipv6}/128"}}

    async def _join(self, request: _Request) -> dict[str, Any]:
        """Connect a container. After an error, Docker calls ``DeleteEndpoint``."""
        placement, link = _find_link(await read_inventory(self._driver), request.endpoint_id)
        try:
            return await self._connect(request, placement, link)
        finally:
            self._host.changed |= {each.attachment for each in placement.links}

    async def _connect(self, request: _Request, placement: Placement, link: Link) -> dict[str, Any]:
        placement.check(cluster=self._session.cluster, nodes=self._nodes)
        node, container = select_node(link.network.options, self._nodes), placement.container
        ports = [] if link.network.internal else [_parse_binding(each) for each in request.option("portmap") or ()]
        agent = await self._session.call_node(node, AGENT_STATUS, Empty())
        endpoint = await self._apply_links(placement, link, node=node, netns=request.sandbox_key)
        if placement.resolver != "docker":
            await set_resolver(self._session, container.id, endpoint, keeps_own_servers=not placement.resolver)
        await self._host.expose(
            link.attachment, ports, address=endpoint.ipv4, node_address=agent.ipv4, container_id=container.id
        )
        if reason := (await self._host.route()).get(endpoint.ipv4):
            raise Unavailable(node, reason)
        return _describe_link(endpoint, is_first=len(placement.links) == 1)

    async def _apply_links(self, placement: Placement, new: Link, *, node: NodeName, netns: str) -> LocalEndpoint:
        """Create a link's endpoint. A running container's other endpoints get the network too."""
        labels = await read_image_labels(placement.container.image)
        wanted = placement.request(new, image_labels=labels, netns=netns)
        others = [each for each in placement.links if each != new and placement.container.is_running]
        for each in (await self._session.call_node(node, AGENT_ENDPOINT_LIST, Empty())).endpoints if others else ():
            if each.netns == netns and each.state != EndpointState.DISCONNECTING and each.namespace != wanted.namespace:
                reason = f"it would move the running container from namespace {each.namespace} to {wanted.namespace}"
                raise BadInput(f"network {new.network.name}", f"{reason}; stop the container first")
        await self._endpoints.claim_subnets(node, new.network.subnets)
        endpoint = await self._endpoints.apply(node, replace(wanted, staging_netns=_host_netns(netns)))
        for link in others:
            updated = placement.request(link, image_labels=labels, netns=netns)
            await self._endpoints.apply(node, replace(updated, aliases=()))  # the agent keeps its aliases
        return endpoint

    async def _delete_endpoint(self, request: _Request) -> dict[str, Any]:
        key = attachment_of(request.endpoint_id)
        self._host.changed.add(key)
        self._host.withdraw(key)
        await self._endpoints.delete(key)
        return {}


def _subnets_of(pools: Sequence[dict[str, Any]] | None) -> list[str]:
    return [each["Pool"] for each in pools or () if each["AddressSpace"] != "null"]


def _find_link(inventory: Inventory, endpoint_id: str) -> tuple[Placement, Link]:
    names = {member.name for each in inventory.networks if (member := each.member(endpoint_id))}
    for placement in (Placement(each, inventory) for each in inventory.containers if each.name in names):
        for link in placement.links:
            if link.member.endpoint_id == endpoint_id:
                return placement, link
    raise BadInput(f"endpoint {endpoint_id[:12]}", "Docker lists no container for this endpoint")


def _describe_link(endpoint: LocalEndpoint, *, is_first: bool) -> dict[str, Any]:
    """Return the response to ``Join``.

    Docker forwards DNS queries only for a network with a gateway, and fails if two links have a
    route to the same gateway. A further link therefore gets a spare IPv4 gateway, for which the
    data plane answers ARP. The agent adds that link's IPv6 route.
    """
    first, count = _SPARE_GATEWAYS
    ipv4, ipv6 = (endpoint.gateway, endpoint.gateway_ipv6) if is_first else (str(first + endpoint.id % count), "")
    gateways = [f"{each}/{bits}" for each, bits in ((ipv4, 32), (ipv6, 128)) if each]
    return {
        "InterfaceName": {"SrcName": staged_interface(endpoint.mac), "DstPrefix": "eth"},
        "Gateway": ipv4,
        "GatewayIPv6": ipv6,
        "StaticRoutes": [{"Destination": each, "RouteType": _CONNECTED_ROUTE} for each in gateways],
        "DisableGatewayService": True,
    }


def _parse_binding(binding: dict[str, Any]) -> Port:
    protocol = {6: "tcp", 17: "udp"}.get(binding["Proto"], "sctp")
    first, last = binding["HostPort"], binding["HostPortEnd"]
    return parse_port(
        protocol, binding["HostIP"] or "", str(first) if last <= first else f"{first}-{last}", binding["Port"]
    )


def _host_netns(sandbox: str) -> str:
    """Return the path at which the agent finds Docker's network namespace.

    Docker mounts it beside the containers' once a container has used the host network, as the
    driver in compose.yaml does. Otherwise the agent runs on the host, so it is the agent's own.
    """
    mounted = Path(sandbox).with_name("default")
    return str(mounted) if os.path.ismount(mounted) else "/proc/self/ns/net"
