"""The agent's connection to one replica.

A replica faces the internet, so the agent does not trust it. It can only ask to have its own
connections aborted, its messages are limited in size and rate, and one that stops reading delays
no other.
"""

import asyncio
import errno
import socket
import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final

from cilia.contracts.gateways import GatewayReplica
from cilia.envoy import gateway_link
from cilia.envoy.gateway_link import EntryKey, Requests, Status, Update, encode_frame, read_frame
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.net.netns import NoNetworkNamespace, inside, own_netns_cookie
from services.agent.base.datapath.netlink.sock_diag import SockDiag
from services.agent.core.endpoint.store import Pod
from services.agent.features.gateway.feed import Feed

SILENT_SECONDS: Final = 3.0
LATE_SECONDS: Final = 20.0
"""Time without progress after which ``cilia status`` names a replica."""
UNREADY_SECONDS: Final = 0.5
"""Shortest time that a replica counts as unready, because each change may reach all nodes."""
FRAME_SECONDS: Final = 0.002
BYTES_PER_SECOND: Final = 4 << 20
"""With FRAME_SECONDS, the pause after each message of a replica."""
_UNLINKED: Final = Status(obstacle="the agent has not connected to it")


class ReplicaLink:
    """Sends a feed to a replica, and receives its status and its access log."""

    def __init__(self, pod: Pod, feed: Feed, *, on_requests: Callable[[Requests], None]) -> None:
        self.pod = pod
        self.status = _UNLINKED
        self.problem = ""
        """Why connections stay open whose clients have lost a backend."""
        self._aborted: frozenset[int] = frozenset()
        self.changed, self.readiness_changed = Signal[[]](), Signal[[]]()
        self._feed, self._on_requests = feed, on_requests
        self._unsent: set[EntryKey] | None = None  # None means all
        self._gaps = feed.lacks_denials, feed.absent_networks
        self._wakeup = Wakeup()
        self._number = time.time_ns()  # differs from the numbers of the previous agent
        self._progressed_at = time.monotonic()

    @property
    def is_ready(self) -> bool | None:
        """Whether the replica should get new clients; None before the first attempt to connect."""
        return None if self.status is _UNLINKED else self.status.sequence > 0 and not self.status.is_draining

    @property
    def has_left(self) -> bool:
        """Whether the replica has finished draining."""
        return self.status.is_draining and not self.status.sequence

    @property
    def is_down(self) -> bool:
        """Whether the replica is known not to serve."""
        return self.status is not _UNLINKED and not self.status.sequence

    def serves(self, number: int) -> bool:
        """Return True if Envoy serves the update with this number, or a later one."""
        return self.status.sequence > 0 and number <= self.status.number <= self._number

    def probe(self) -> int:
        """Send an update, even an empty one. Return its number."""
        self._wakeup.set()
        return self._number + 1

    @property
    def _is_confirmed(self) -> bool:
        return self.serves(self._number)

    @property
    def is_late(self) -> bool:
        """Whether the replica has been down or behind for long."""
        return not self._is_confirmed and time.monotonic() - self._progressed_at > LATE_SECONDS

    def describe(self, number: int | None = None) -> GatewayReplica:
        """Return what the replica serves. ``number`` is an update that it should have confirmed."""
        is_recent = time.monotonic() - self._progressed_at < SILENT_SECONDS
        is_in_time = (is_recent or self._is_confirmed) if number is None else self.serves(number)
        status, refused = self.status, islice(self.status.refused.items(), gateway_link.MAX_REFUSED)
        silence = "" if is_in_time else "it has not confirmed the agent's latest update"
        return GatewayReplica(
            pod=self.pod.full_name,
            sequence=max(status.sequence, 0),
            obstacle=self._feed.obstacle or _printable(status.obstacle) or silence,
            refused={_printable(name, 1024): _printable(reason) for name, reason in refused},
            is_draining=status.is_draining,
            envoy_version=_printable(status.envoy_version),
        )

    async def run(self) -> None:
        """Stay connected until cancelled."""
        backoff = Backoff(0.05, 0.5)
        self._feed.changed.subscribe(self._on_change)
        try:
            while True:
                try:
                    await self._exchange()
                except* (OSError, NoNetworkNamespace) as errors:
                    error = errors.exceptions[0]
                    reason = "cilia-gateway is not running" if isinstance(error, ConnectionRefusedError) else error
                    obstacle = f"the agent cannot reach it: {reason}"
                    self._set_status(Status(obstacle=obstacle, is_draining=self.status.is_draining))
                await backoff.sleep()
        finally:
            self._feed.changed.unsubscribe(self._on_change)

    async def _exchange(self) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=_connect(self.pod))
        self._unsent = None
        self._wakeup.set()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._send(writer))
                group.create_task(self._receive(reader))
        finally:
            writer.transport.abort()

    def _on_change(self, keys: Iterable[EntryKey]) -> None:
        if self._unsent is not None:
            self._unsent.update(keys)
            if len(self._unsent) > 2 * len(self._feed.entries):
                self._unsent = None
        self._wakeup.set()

    async def _send(self, writer: asyncio.StreamWriter) -> None:
        while True:
            await self._wakeup.wait()
            if self._feed.sequence and not writer.is_closing():
                writer.write(encode_frame(self._next_update()))
                await writer.drain()

    def _next_update(self) -> Update:
        if self._is_confirmed:
            self._progressed_at = time.monotonic()
        self._number += 1
        feed, keys, self._unsent = self._feed, self._unsent, set()
        if self._gaps != (gaps := (feed.lacks_denials, feed.absent_networks)):
            self._gaps, keys = gaps, None
        return Update(
            number=self._number,
            sequence=feed.sequence,
            entries={key: feed.entries.get(key) for key in (feed.entries if keys is None else keys)},
            is_full=keys is None,
            unknown=tuple(key for key in feed.unknown if key not in feed.entries),
            lacks_denials=feed.lacks_denials,
            absent_networks=feed.absent_networks,
        )

    async def _receive(self, reader: asyncio.StreamReader) -> None:
        while True:
            message, size = await read_frame(reader, gateway_link.MAX_REPORT_BYTES)
            if isinstance(message, Status):
                await self._abort(frozenset(message.revoked))
                was_ready = self.is_ready
                self._set_status(message)
                if was_ready and not self.is_ready:
                    await asyncio.sleep(UNREADY_SECONDS)
            elif isinstance(message, Requests):
                self._on_requests(message)
            await asyncio.sleep(FRAME_SECONDS + size / BYTES_PER_SECOND)

    async def _abort(self, inodes: frozenset[int]) -> None:
        """Abort sockets of the replica, which lacks the privilege, before its status counts."""
        if not inodes:
            self.problem = ""
        elif not inodes <= self._aborted:
            began = time.monotonic()
            try:
                await asyncio.to_thread(_abort_sockets, self.pod, inodes)
            except OSError as error:
                hint = "; the kernel needs CONFIG_INET_DIAG_DESTROY" if error.errno == errno.EOPNOTSUPP else ""
                self.problem = f"failed to close connections that egress policy denies: {error}{hint}"
            await asyncio.sleep(time.monotonic() - began)  # limits the cost of a faulty replica
        self._aborted = inodes

    def _set_status(self, status: Status) -> None:
        if status != self.status:
            if status.sequence and status.number != self.status.number:
                self._progressed_at = time.monotonic()
            was_ready, self.status = self.is_ready, status
            self.changed.emit()
            if self.is_ready != was_ready:
                self.readiness_changed.emit()


@contextmanager
def _inside(pod: Pod) -> Iterator[None]:
    with inside(pod.netns):
        if pod.netns_cookie not in (0, own_netns_cookie()):  # another pod must not get the keys
            raise NoNetworkNamespace(pod.netns, "the path now refers to a different network namespace")
        yield


def _abort_sockets(pod: Pod, inodes: Container[int]) -> None:
    with _inside(pod), SockDiag() as sockets:
        sockets.destroy([*sockets.with_inodes(inodes)])


def _connect(pod: Pod) -> socket.socket:
    with _inside(pod):
        opened = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        opened.connect(gateway_link.SOCKET)
    except OSError:
        opened.close()
        raise
    return opened


def _printable(text: str, limit: int = gateway_link.MAX_REASON_CHARACTERS) -> str:
    return text[:limit] if text[:limit].isprintable() else ascii(text[:limit])[:limit]
