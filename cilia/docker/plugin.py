"""Serves Docker's remote network driver protocol (moby: libnetwork/docs/remote.md).

Docker first calls ``CreateEndpoint``, which must return IP addresses although the container is
still unknown. When Docker calls ``Join``, the container can be looked up, so the driver creates
Cilia's endpoint then. ``Join`` returns once policy is enforced. Docker then moves the network
device into the container, and starts the container's process.
"""

import os
import re
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from cilia.client.session import Session
from cilia.contracts.agent import (
    AGENT_ENDPOINT_CREATE,
    AGENT_ENDPOINT_DELETE,
    AGENT_STATUS,
    EndpointReference,
    staged_interface,
)
from cilia.contracts.docker import AGENT_DOCKER_ADDRESSES
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.docker.desired import (
    Port,
    attachment_of,
    check_placement,
    endpoint_of,
    parse_port,
    select_node,
    uses_resolver,
)
from cilia.docker.engine import read_image_labels
from cilia.docker.host import Host
from cilia.docker.inventory import Member, Network, Summary, read_containers, read_network
from cilia.docker.resolver import set_resolver
from cilia.errors import BadInput, Failure, Unavailable

DELETE_SECONDS: Final = 3.0
_OPTION_PREFIX: Final = "com.docker.network."
_CONNECTED_ROUTE: Final = 1
_STARTABLE_STATES: Final = ["created", "exited", "restarting", "running", "paused"]
_FIXED_RESPONSES: Final[dict[str, dict[str, Any]]] = {
    "Activate": {"Implements": ["NetworkDriver"]},
    "GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "EndpointOperInfo": {"Value": {}},
    **{call: {} for call in ("DeleteNetwork", "Leave", "DiscoverNew", "DiscoverDelete")},
    **{f"{verb}ExternalConnectivity": {} for verb in ("Program", "Revoke")},
}
"""Responses to the calls that need no work."""


class _Request(Struct, rename="pascal"):
    network_id: str = field(name="NetworkID")
    endpoint_id: str = field(name="EndpointID", default="")
    pools: list[dict[str, Any]] | None = field(name="IPv4Data", default=None)
    interface: dict[str, str] | None = None
    sandbox_key: str = ""
    options: dict[str, Any] | None = None

    def option(self, name: str) -> Any:
        return (self.options or {}).get(_OPTION_PREFIX + name)


class Plugin:
    """Responds to Docker's calls."""

    def __init__(self, session: Session, nodes: Sequence[NodeName], host: Host) -> None:
        self._session = session
        self._nodes = nodes
        self._host = host
        self._handlers: dict[str, Callable[[_Request], Awaitable[dict[str, Any]]]] = {
            "CreateNetwork": self._create_network,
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
        if {pool["AddressSpace"] for pool in request.pools or ()} != {"null"}:
            raise BadInput("ipam", 'Cilia assigns the addresses; add ipam: {driver: "null"}, or --ipam-driver null')
        if request.option("internal"):
            raise BadInput("internal: true", "not supported; use an egress policy instead")
        select_node(request.option("generic"), self._nodes)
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
        return {"Interface": {"Address": f"{free.ipv4}/32", "AddressIPv6": free.ipv6 and f"{free.ipv6}/128"}}

    async def _join(self, request: _Request) -> dict[str, Any]:
        """Connect a container. After an error, Docker calls ``DeleteEndpoint``."""
        network = await read_network(request.network_id)
        node = select_node(network.options, self._nodes)
        member, container = await _find_container(network, request.endpoint_id)
        check_placement(container, cluster=self._session.cluster, node=node)
        ports = [_parse_binding(each) for each in request.option("portmap") or ()]
        image_labels = await read_image_labels(container.image)
        wanted = endpoint_of(container, network, member, image_labels=image_labels, netns=request.sandbox_key)
        wanted = replace(wanted, staging_netns=_host_netns(request.sandbox_key))
        agent = await self._session.call_node(node, AGENT_STATUS, Empty())
        endpoint = await self._session.call_node(node, AGENT_ENDPOINT_CREATE, wanted)
        if uses_resolver(container, network):
            await set_resolver(self._session, container.id, endpoint)
        await self._host.expose(wanted.attachment, ports, address=endpoint.ipv4, node_address=agent.ipv4)
        if reason := (await self._host.route()).get(endpoint.ipv4):
            raise Unavailable(node, reason)
        gateways = [f"{each}/{bits}" for each, bits in ((endpoint.gateway, 32), (endpoint.gateway_ipv6, 128)) if each]
        return {
            "InterfaceName": {"SrcName": staged_interface(endpoint.mac), "DstPrefix": "eth"},
            "Gateway": endpoint.gateway,
            "GatewayIPv6": endpoint.gateway_ipv6,
            "StaticRoutes": [{"Destination": each, "RouteType": _CONNECTED_ROUTE} for each in gateways],
            "DisableGatewayService": True,
        }

    async def _delete_endpoint(self, request: _Request) -> dict[str, Any]:
        key = attachment_of(request.endpoint_id)
        self._host.stopped.add(key)
        self._host.withdraw(key)
        reference = EndpointReference(attachment=key)
        # If the agent is down, the reconciler deletes the endpoint later.
        await self._session.call_nodes(self._nodes, AGENT_ENDPOINT_DELETE, reference, DELETE_SECONDS)
        return {}


async def _find_container(network: Network, endpoint_id: str) -> tuple[Member, Summary]:
    if member := network.member(endpoint_id):
        for container in await read_containers(name=[f"^/?{re.escape(member.name)}$"], status=_STARTABLE_STATES):
            if container.name == member.name:
                return member, container
    raise BadInput(
        f"endpoint {endpoint_id[:12]}", f"Docker lists no container for this endpoint in network {network.name}"
    )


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
