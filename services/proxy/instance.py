"""Configures one Envoy process through an xDS server, and monitors it through its admin interface.

Both connections use abstract Unix sockets, which exist only inside Envoy's network namespace.
"""

import asyncio
import re
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from cilia.abi.structs import Move, MoveKey
from cilia.envoy.admin import Admin, connect_unix
from cilia.envoy.xds.server import AdsServer
from cilia.model.http.files import ProxyState
from cilia.runtime.net.netns import inside
from services.proxy.command import RESET_STREAMS, admin_socket, marker_socket, xds_socket
from services.proxy.configuration import Configuration
from services.proxy.process import EnvoyProcess, listens_on
from services.proxy.streams import OpenStreams, revoke_streams

ADMIN_SECONDS: Final = 1.0
REVOCATION_SECONDS: Final = 10.0
MAX_MISSES: Final = 5
"""Failed checks in a row after which Envoy is killed. Counting checks instead of seconds keeps a
pause of the supervisor from being blamed on Envoy.
"""
MAX_START_CHECKS: Final = 60
DRAIN_CHECKS: Final = 3600
IDLE_CHECKS: Final = 3
"""Checks without a connection that end a drain. Handshakes in progress need that time."""
_ALLOCATED: Final = re.compile(rb'"allocated": *"(\d+)"')


class EnvoyInstance:
    """One Envoy.

    Attributes:
        misses: Checks in a row that Envoy did not answer.
        heap_bytes: Memory in use at the last check; 0 while it drains.
        failure: Why it was killed.
        problem: Why its open streams could not be checked.
    """

    def __init__(self, process: EnvoyProcess, netns: str, changed: Callable[[], None]) -> None:
        self.process = process
        self.record = process.record
        self.configuration = Configuration(process.slot, process.record)
        self.admin = Admin(lambda: self._connect(admin_socket(process.slot)), ADMIN_SECONDS)
        self.misses = self.heap_bytes = 0
        self.failure = self.problem = ""
        self.is_settled = False
        self._netns = netns
        self._changed = changed
        self._ads = AdsServer(self._on_message)
        self.streams = OpenStreams(
            process.stream_pipe,
            workers=self.record.workers,
            admin=self.admin,
            connect=lambda: self._connect(marker_socket(process.slot)),
        )
        self._start_checks = self._drain_checks = self._idle_checks = 0

    async def open(self) -> None:
        """Serve ADS, and watch for the end of the process."""
        with inside(self._netns):
            listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        listening.bind("\0" + xds_socket(self.process.slot))
        await self._ads.start(listening)
        asyncio.get_running_loop().add_reader(self.process.pidfd, self._changed)

    def close(self) -> None:
        """Stop serving ADS. Envoy keeps its configuration."""
        asyncio.get_running_loop().remove_reader(self.process.pidfd)
        self._ads.close()
        self.streams.close()

    def configure(self, state: ProxyState, moves: Mapping[MoveKey, Move]) -> int:
        """Send the next updates towards ``state``, and return their number. Raises OSError."""
        self.is_settled = False
        desired = self.configuration.update(state, self._ads.session.rejected, moves)
        self.process.save()  # first, so that the next supervisor knows every port in use
        updates = self._ads.push(desired)
        self.is_settled = self._ads.session.is_settled
        return updates

    async def revoke(self) -> None:
        """Reset the streams that the current rules forbid. After a failure, call it again."""
        if self.is_settled and self.configuration.withdrawn:
            try:
                async with asyncio.timeout(REVOCATION_SECONDS):
                    await revoke_streams(self.process, self.configuration, self.streams)
                self._changed()
            except OSError as error:
                self.problem = f"failed to end the streams that changed rules forbid, will retry: {error!r}"
        if not self.configuration.withdrawn:
            self.problem = ""
        await self.streams.stop_reports()

    def is_listening(self) -> bool:
        """Return True if all listeners are open. Raises OSError."""
        found = {address for opened in self.process.tcp_sockets() for address in listens_on(opened)}
        return all((port, family) in found for (_, family), port in self.configuration.sockets.items())

    def close_connections(self, addresses: tuple[str, ...]) -> None:
        """Close the connections in which Envoy uses one of these addresses as its own."""
        with suppress(OSError):
            for each in self.process.tcp_sockets():
                with suppress(OSError):
                    if each.getsockname()[0] in addresses:
                        each.shutdown(socket.SHUT_RDWR)

    def fail(self, reason: str) -> None:
        """Kill Envoy."""
        self.failure = self.failure or reason
        self.process.kill()

    async def check(self, *, is_draining: bool) -> None:
        """Kill Envoy if it is frozen, fails to start, or is drained. Call about once a second."""
        memory = b"" if is_draining else await self.admin.request("GET /memory")
        responds = await self.admin.drain() if is_draining else bool(memory)
        self.heap_bytes = int(found[1]) if (found := _ALLOCATED.search(memory)) else 0
        self.misses = 0 if responds else self.misses + 1
        if responds and not self.admin.version:
            await self.admin.read_version()
        if not self.record.turn:
            self._start_checks += 1
            if self._start_checks >= MAX_START_CHECKS:
                self.fail("did not become ready")
        elif self.misses >= MAX_MISSES:
            self.fail("did not respond, and was killed")
        if is_draining and not self.failure:
            self._drain_checks += 1
            self._idle_checks = 0 if self._has_connections() else self._idle_checks + 1
            if self._idle_checks >= IDLE_CHECKS or self._drain_checks >= DRAIN_CHECKS:
                self.fail("was stopped after draining its connections")

    async def count_reset_streams(self) -> int:
        """Return how many HTTP/2 streams Envoy has reset to free memory."""
        return (await self.admin.statistics(RESET_STREAMS)).get(RESET_STREAMS, 0)

    def _on_message(self) -> None:
        self.misses = 0
        self._changed()

    def _has_connections(self) -> bool:
        try:
            sockets = self.process.tcp_sockets()
            return any(not each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) for each in sockets)
        except OSError:
            return True

    def _connect(self, name: str) -> socket.socket:
        with inside(self._netns):
            return connect_unix("\0" + name)
