"""Manages each container's route and published ports on the host, for the Docker driver."""

import asyncio
import errno
import os
import socket
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec
from pyroute2 import IPRoute, NetlinkError

from cilia.contracts.docker import PublishedPort
from cilia.runtime.errors import BadInput
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from services.docker.desired import Port
from services.docker.proxy import Forwarding, forward_port

_Choices = dict[str, dict[str, int]]
PROTOCOL: Final = 203
"""Marks the driver's routes: ``ip route show proto 203``."""


@dataclass(slots=True)
class _ExposedContainer:
    address: str
    node_address: str
    container_id: str
    ports: dict[Port, Forwarding] = field(default_factory=dict)


class Host:
    """Routes and ports, by an endpoint's key: its attachment, or the ID of a labelled container."""

    def __init__(self, *, unfiltered_ports: bool = False, ports_file: Path | None = None) -> None:
        self.choices = PortChoices(ports_file)
        self._unfiltered_ports = unfiltered_ports
        self._exposed: dict[str, _ExposedContainer] = {}
        self._routing = asyncio.Lock()
        self.changed: set[str] = set()
        """Keys that Docker joined or deleted during the reconciler's round, whose view is stale."""

    @property
    def containers(self) -> set[str]:
        """The keys of the exposed containers."""
        return set(self._exposed)

    def published(self, names: Mapping[str, str]) -> Iterator[PublishedPort]:
        """Yield the open ports. ``names`` maps container IDs to names."""
        for exposed in self._exposed.values():
            name = names.get(exposed.container_id, exposed.container_id[:12])
            for port, forwarding in exposed.ports.items():
                yield PublishedPort(name, port.protocol, port.target, port.host, forwarding.port)

    async def expose(
        self, key: str, ports: Collection[Port], *, address: str, node_address: str, container_id: str = ""
    ) -> None:
        """Open a container's missing ports, and note its route for :meth:`route`.

        A port that leads to another endpoint of the same container stays there.

        Raises:
            BadInput: A port cannot be opened. The other ports are open.
        """
        if not address:
            if ports:
                raise BadInput("published ports", "the container has no IPv4 address")
            return
        if key in self._exposed and self._exposed[key].address != address:
            self.withdraw(key)
        exposed = self._exposed.setdefault(key, _ExposedContainer(address, node_address, container_id or key))
        exposed.node_address = node_address
        failures = []
        opened = (each.ports for each in self._exposed.values() if each.container_id == exposed.container_id)
        for port in sorted(set(ports).difference(*opened)):
            if not self._unfiltered_ports and _bypasses_policy(port, node_address):
                reason = "remote clients would bypass ingress policy, because the Docker host is itself the Cilia node"
                advice = "publish it on 127.0.0.1, or start the driver with --unfiltered-ports"
                failures.append(BadInput(f"published port {port}", f"{reason}; {advice}"))
                continue
            try:
                await self._open(key, exposed, port)
            except OSError as error:
                failures.append(BadInput(f"published port {port}", str(error if error.filename else error.strerror)))
        if failures:
            raise failures[0]

    async def _open(self, key: str, exposed: _ExposedContainer, port: Port) -> None:
        forwarding = await forward_port(port, exposed.address, self.choices.candidates(exposed.container_id, port))
        if self._exposed.get(key) is not exposed or port in exposed.ports:  # withdrawn or opened meanwhile
            forwarding.close()
            return
        exposed.ports[port] = forwarding
        self.choices.record(exposed.container_id, port, forwarding.port)

    def withdraw(self, key: str) -> None:
        """Close a container's ports. The next pruning deletes its route."""
        if exposed := self._exposed.pop(key, None):
            for forwarding in exposed.ports.values():
                forwarding.close()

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


# Remembers the host ports that the driver chose, because Docker cannot store them.


class PortChoices:
    """The chosen ports by container ID, kept in ``file`` if there is one."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._chosen: _Choices = (
            read_or_set_aside(file, msgspec.json.Decoder(_Choices).decode) if file else None
        ) or {}

    def candidates(self, container_id: str, port: Port) -> Iterable[int]:
        """Return the host ports to try, the previous choice first. For 0, the kernel chooses."""
        previous = self._chosen.get(container_id, {}).get(_key(port), 0)
        allowed = range(port.port, max(port.port, port.last) + 1)
        return (previous, *allowed) if 0 < previous <= 0xFFFF else allowed

    def record(self, container_id: str, port: Port, chosen: int) -> None:
        """Store a choice, unless the user has fixed the port.

        Raises:
            OSError: The file cannot be written.
        """
        if port.last or not port.port:
            self._save(self._chosen | {container_id: self._chosen.get(container_id, {}) | {_key(port): chosen}})

    def forget(self, container_ids: Container[str]) -> None:
        """Drop the choices of removed containers. The next :meth:`record` updates the file."""
        self._chosen = {key: each for key, each in self._chosen.items() if key not in container_ids}

    @property
    def containers(self) -> set[str]:
        """The IDs of the containers that have chosen ports."""
        return set(self._chosen)

    def _save(self, chosen: _Choices) -> None:
        if self._file and chosen != self._chosen:
            replace_file(self._file, msgspec.json.encode(chosen))
        self._chosen = chosen


def _key(port: Port) -> str:
    return f"{port}>{port.target}"


def sync_routes(wanted: Mapping[str, str], *, prune: bool) -> dict[str, str]:
    """Route each container's address through its node's address. Blocks.

    Args:
        prune: Also delete the driver's other routes.

    Returns:
        The reason for each address that could not be routed.
    """
    failures = {}
    with IPRoute() as netlink:
        own = {each.get("address") for each in netlink.get_addr(family=socket.AF_INET)}
        routes = netlink.route("dump", family=socket.AF_INET, proto=PROTOCOL)
        present = {each.get("dst"): each.get("gateway") for each in routes}
        changes = [("del", *route) for route in present.items() if prune and route[0] not in wanted]
        # If this host is the node, its agent has added the route.
        changes += [("replace", *route) for route in wanted.items() - present.items() if route[1] not in own]
        for action, address, gateway in changes:
            try:
                netlink.route(action, dst=f"{address}/32", gateway=gateway, proto=PROTOCOL)
            except NetlinkError as error:
                if error.code != errno.ESRCH:
                    failures[address] = f"cannot route {address} through {gateway}: {os.strerror(error.code)}"
    return failures
