"""Manages each container's route and published ports on the host, for the Docker driver."""

import asyncio
import errno
import socket
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from ipaddress import ip_address

from cilia.docker.desired import Port
from cilia.docker.proxy import forward_port
from cilia.docker.routes import sync_routes
from cilia.errors import BadInput


@dataclass(slots=True)
class _ExposedContainer:
    address: str
    node_address: str
    ports: dict[Port, Callable[[], None]] = field(default_factory=dict)


class Host:
    """Routes and ports, by a container's key: its attachment, or its ID if it joined by labels."""

    def __init__(self, *, unfiltered_ports: bool = False) -> None:
        self._unfiltered_ports = unfiltered_ports
        self._exposed: dict[str, _ExposedContainer] = {}
        self._routing = asyncio.Lock()
        self.stopped: set[str] = set()
        """Containers that stopped during the reconciler's round, which must not restore them."""

    @property
    def containers(self) -> set[str]:
        """The keys of the exposed containers."""
        return set(self._exposed)

    async def expose(self, key: str, ports: Collection[Port], *, address: str, node_address: str) -> None:
        """Open a container's missing ports, and note its route for :meth:`route`.

        Raises:
            BadInput: A port cannot be opened. The other ports are open.
        """
        if not address:
            if ports:
                raise BadInput("published ports", "the container has no IPv4 address")
            return
        if key in self._exposed and self._exposed[key].address != address:
            self.withdraw(key)
        exposed = self._exposed.setdefault(key, _ExposedContainer(address, node_address))
        exposed.node_address = node_address
        failures = []
        for port in sorted(set(ports) - exposed.ports.keys()):
            if not self._unfiltered_ports and _bypasses_policy(port, node_address):
                reason = "remote clients would bypass ingress policy, because the Docker host is itself the Cilia node"
                advice = "publish it on 127.0.0.1, or start the driver with --unfiltered-ports"
                failures.append(BadInput(f"published port {port}", f"{reason}; {advice}"))
                continue
            try:
                close = await forward_port(port, address)
            except OSError as error:
                failures.append(BadInput(f"published port {port}", str(error.strerror)))
                continue
            if self._exposed.get(key) is not exposed:  # withdrawn meanwhile
                close()
                return
            exposed.ports[port] = close
        if failures:
            raise failures[0]

    def withdraw(self, key: str) -> None:
        """Close a container's ports. The next pruning deletes its route."""
        if exposed := self._exposed.pop(key, None):
            for close in exposed.ports.values():
                close()

    async def route(self, *, prune: bool = False) -> dict[str, str]:
        """Write the routes, and return the reason for each address that could not be routed."""
        async with self._routing:
            wanted = {each.address: each.node_address for each in self._exposed.values()}
            return await asyncio.to_thread(sync_routes, wanted, prune=prune)


def _bypasses_policy(port: Port, node_address: str) -> bool:
    """Return True if remote clients would appear as the node, which policy always allows."""
    if port.host and ip_address(port.host).is_loopback:
        return False
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((node_address, 0))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
    return True
