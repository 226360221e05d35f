"""Runs the node's health endpoint, an agent-internal pod that sends and answers health probes.

It is created after the node's registration, so the agent's start does not wait for it.
"""

import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Protocol

from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.reach.sockets import Client, Host, open_socket
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.net.netns import NoNetworkNamespace
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import check_interval
from services.agent.base.errors import AgentError
from services.agent.core.node.pool import Addresses
from services.agent.features.node_health.listeners import EchoServer, open_listener
from services.agent.features.node_health.paths import endpoint_address

log = logging.getLogger(__name__)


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
    """Maintains the health endpoint, its NodePort and its beacon (see :mod:`~.listeners`).

    The supervisor runs ``run``.

    Args:
        keep_port: Forwards the NodePort to the given addresses; returns the problem if it cannot.

    Attributes:
        addresses: The endpoint's addresses; empty while it cannot send.
        error: Why the endpoint is not in service, after two consecutive failures.
    """

    def __init__(self, config: Config, link: Link, keep_port: Callable[[Sequence[str]], str]) -> None:
        self._config = config
        self._link = link
        self._keep_port = keep_port
        self._gateways: tuple[str, ...] = ()
        self._changed = Wakeup()
        self._netns = Path()
        self._servers, self._beacons = ExitStack(), ExitStack()
        self._is_announced = False
        self.addresses: tuple[str, ...] = ()
        self.error = ""

    def on_registered(self, gateways: Addresses) -> None:
        """Set the pod gateways, which determine the endpoint's addresses."""
        self._gateways = tuple(filter(None, gateways))
        self._changed.set()

    def check_soon(self) -> None:
        """Check the link and the port without waiting for the next periodic check."""
        if self._gateways:
            self._changed.set()

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket inside the endpoint; the caller closes it."""
        try:
            return open_socket(self._netns, kind, protocol, to=to)
        except NoNetworkNamespace as error:
            raise OSError(str(error)) from error

    async def run(self) -> None:
        """Create the endpoint, and repair or create it again when necessary, until cancelled."""
        await self._changed.wait()
        has_failed = False
        try:
            while True:
                problem = await self._ensure_running(self._gateways)
                error = f"other nodes cannot run pod-level health probes against this node: {problem}".partition("\n")[
                    0
                ]
                if problem and error != self.error:
                    log.warning("%s; will retry", error)
                self.error, has_failed = error if problem and has_failed else "", bool(problem)
                await self._changed.wait(check_interval(self._config.drift_seconds, has_problem=has_failed))
        finally:
            self._stop_serving()
            self._link.close()

    async def _ensure_running(self, gateways: Sequence[str]) -> str:
        """Put the endpoint into service, or keep it there; return the problem if that fails."""
        addresses = tuple(map(endpoint_address, gateways))
        try:
            if addresses == self.addresses:
                await self._link.repair()
            else:
                self._stop_serving()
                self._netns = await self._link.connect(gateways)
                self._listen(self._servers, self, addresses)
                self.addresses = addresses
        except (AgentError, DatapathError, NoNetworkNamespace, OSError) as error:
            if self.addresses:  # the link is gone, so it is created again without a delay
                self._changed.set()
            self._stop_serving()
            return f"failed to set up the health endpoint: {error}"
        if problem := self._keep_port(addresses):
            self._close_beacon()
            return problem
        return "" if self._is_announced else self._open_beacon(gateways)

    def _open_beacon(self, gateways: Sequence[str]) -> str:
        """Open the beacon; return the problem if that fails."""
        health = self._config.health
        try:
            self._listen(self._beacons, Host(), gateways)
        except OSError as error:
            self._beacons.close()
            return f"failed to listen on TCP port {health.port} (setting 'health.port'): {error.strerror}"
        self._is_announced = True
        return ""

    def _listen(self, servers: ExitStack, client: Client, addresses: Sequence[str]) -> None:
        for address in addresses:
            servers.enter_context(closing(EchoServer(open_listener(client, address, self._config.health.port))))

    def _close_beacon(self) -> None:
        self._beacons.close()
        self._is_announced = False

    def _stop_serving(self) -> None:
        self._close_beacon()
        self._servers.close()
        self.addresses = ()
