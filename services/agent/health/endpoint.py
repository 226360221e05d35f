"""The node's health endpoint: a pod of the agent's own, which sends and answers probes.

It is created after the node's registration, so the agent's start does not wait for it.
"""

import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, Protocol

from cilia.contracts.services import HEALTH_PORT_ID, Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.datapath.errors import DatapathError
from cilia.netns import NoNetworkNamespace
from cilia.notify import Wakeup
from cilia.reach.sockets import Client, Host, open_socket
from services.agent.balancer.directory import ServiceView
from services.agent.config import Config
from services.agent.errors import AgentError
from services.agent.health.listeners import Echo, open_listener
from services.agent.health.paths import endpoint_address
from services.agent.node.pool import Addresses

log = logging.getLogger(__name__)

NAME: Final = "health.endpoint"


class Link(Protocol):
    """The endpoint in the kernel, such as :class:`~.link.HealthLink`."""

    async def connect(self, gateways: Sequence[str], /) -> Path:
        """Create the link; return its network namespace."""
        ...

    async def repair(self) -> None:
        """Undo changes to the link; raise AgentError if it is gone."""
        ...

    def close(self) -> None:
        """Release the namespace."""
        ...


class HealthEndpoint:
    """Keeps the endpoint, its NodePort and its beacon. ``run`` goes to the supervisor.

    Args:
        serve: Writes a service into the maps, and returns true if it is in force.

    Attributes:
        addresses: The endpoint's addresses; empty while it cannot send.
        error: Why the endpoint is not in service, if that has been so twice in a row.
    """

    def __init__(self, config: Config, link: Link, serve: Callable[[ServiceView], bool]) -> None:
        self._config = config
        self._link = link
        self._serve = serve
        self._gateways: tuple[str, ...] = ()
        self._changed = Wakeup()
        self._netns = Path()
        self._servers, self._beacons = ExitStack(), ExitStack()
        self._is_announced = False
        self.addresses: tuple[str, ...] = ()
        self.error = ""

    def registered(self, gateways: Addresses) -> None:
        """Take the pods' gateways, which determine the endpoint's addresses."""
        self._gateways = tuple(filter(None, gateways))
        self._changed.set()

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket inside the endpoint; the caller closes it."""
        try:
            return open_socket(self._netns, kind, protocol, to=to)
        except NoNetworkNamespace as error:
            raise OSError(str(error)) from error

    async def run(self) -> None:
        """Create the endpoint, and repair or create it again every few seconds, until cancelled."""
        await self._changed.wait()
        has_failed = False
        try:
            while True:
                problem = await self._keep(self._gateways)
                error = f"other nodes do not probe this node's forwarding path: {problem}".partition("\n")[0]
                if problem and error != self.error:
                    log.warning("%s; will retry", error)
                self.error, has_failed = error if problem and has_failed else "", bool(problem)
                await self._changed.wait(self._config.drift_seconds)
        finally:
            self._leave_service()
            self._link.close()

    async def _keep(self, gateways: Sequence[str]) -> str:
        """Put the endpoint into service, or keep it there; return the problem if that fails."""
        addresses = tuple(map(endpoint_address, gateways))
        try:
            if addresses == self.addresses:
                await self._link.repair()
            else:
                self._leave_service()
                self._netns = await self._link.connect(gateways)
                self._listen(self._servers, self, addresses)
                self.addresses = addresses
        except (AgentError, DatapathError, NoNetworkNamespace, OSError) as error:
            self._leave_service()
            return f"failed to set up the health endpoint: {error}"
        return "" if self._is_announced else self._announce(gateways)

    def _announce(self, gateways: Sequence[str]) -> str:
        """Open the NodePort and then the beacon; return the problem if that fails."""
        health = self._config.health
        if health.node_port and not self._serve(node_port_view(self._config, self.addresses)):
            return f"failed to add TCP port {health.node_port} (setting 'health.node_port') to the maps of services"
        try:
            self._listen(self._beacons, Host(), gateways)
        except OSError as error:
            self._beacons.close()
            return f"failed to listen on TCP port {health.port} (setting 'health.port'): {error.strerror}"
        self._is_announced = True
        return ""

    def _listen(self, servers: ExitStack, client: Client, addresses: Sequence[str]) -> None:
        for address in addresses:
            servers.enter_context(closing(Echo(open_listener(client, address, self._config.health.port))))

    def _leave_service(self) -> None:
        self._beacons.close()
        self._servers.close()
        self._is_announced, self.addresses = False, ()


def node_port_view(config: Config, addresses: Sequence[str]) -> ServiceView:
    """Return the service that leads from a port of the node's addresses to the endpoint.

    It is a host port, because a pod's flow to a real NodePort is balanced on the pod's own node and
    would never reach the other node's uplink.
    """
    families = {":" in address for address in addresses}
    frontends = tuple(each for each in (config.ipv4, config.ipv6) if each and (":" in each) in families)
    port = ServicePort("", socket.IPPROTO_TCP, config.health.port, host_port=config.health.node_port)
    service = Service(HEALTH_PORT_ID, 0, ServiceType.CLUSTER_IP, (port,) * len(frontends), (), has_backends=True)
    targets = (config.health.port,) * len(frontends)
    backends = {BackendKey(NAME, address, targets): Backend(0, node=config.node) for address in addresses}
    return ServiceView(service, backends, frontends)
