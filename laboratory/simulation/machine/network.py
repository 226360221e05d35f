"""The simulated network: ordered byte streams with latency and partitions.

As with TCP, data sent during a partition arrives when the partition heals, unless the connection
was closed meanwhile. Data for a frozen process queues up. Killing a process resets its connections.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextvars import Context
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from laboratory.simulation.machine.loop import SimulatedLoop

MIN_LATENCY_SECONDS: Final = 50e-6
MAX_LATENCY_SECONDS: Final = 800e-6
LONG_LATENCY_SECONDS: Final = 0.05
"""Latency of one message in LONG_ONES."""
LONG_ONES: Final = 200
CONNECT_SECONDS: Final = 30.0
"""Time after which an attempt to connect across a partition is given up."""

Factory = Callable[[], asyncio.Protocol]


@dataclass(eq=False)
class Host:
    """Machine as the network knows it: a name, the process's context, its streams."""

    name: str
    context: Context
    streams: dict["Stream", None] = field(default_factory=dict)
    listeners: dict[int, Factory] = field(default_factory=dict)


class Network:
    """Connects hosts. ``cut`` holds the (source, target) pairs that are partitioned."""

    def __init__(self, loop: SimulatedLoop, chance: Random) -> None:
        self.loop = loop
        self.hosts: dict[str, Host] = {}
        self.cut: set[tuple[str, str]] = set()
        self._chance = chance
        self._waiting: dict[tuple[str, str], list[Callable[[], None]]] = {}

    def latency(self) -> float:
        """Return the seconds that a message takes."""
        if self._chance.randrange(LONG_ONES) == 0:
            return self._chance.uniform(MAX_LATENCY_SECONDS, LONG_LATENCY_SECONDS)
        return self._chance.uniform(MIN_LATENCY_SECONDS, MAX_LATENCY_SECONDS)

    def pass_on(self, source: str, target: str, arrive: Callable[[], None]) -> None:
        """Call ``arrive`` immediately, or when the partition between the hosts heals."""
        if (source, target) in self.cut:
            self._waiting.setdefault((source, target), []).append(arrive)
        else:
            arrive()

    def heal(self, ways: Iterable[tuple[str, str]]) -> None:
        """End partitions, and deliver the queued data in order."""
        for way in ways:
            self.cut.discard(way)
            for arrive in self._waiting.pop(way, []):
                arrive()

    async def connect(self, host: Host, target: str, port: int, factory: Factory) -> tuple["Stream", asyncio.Protocol]:
        """Connect a host to a listener.

        Raises:
            ConnectionRefusedError: The port has no listener.
            TimeoutError: The hosts are partitioned.
        """
        for way in ((host.name, target), (target, host.name)):
            async with asyncio.timeout(CONNECT_SECONDS):
                opened = self.loop.create_future()
                self.loop.call_later(self.latency(), self.pass_on, *way, lambda done=opened: _open(done))
                await opened
        other = self.hosts[target]
        if port not in other.listeners:
            raise ConnectionRefusedError(111, f"nobody listens at {target}:{port}")
        ours, theirs = Stream(self, host, factory()), Stream(self, other, other.listeners[port]())
        ours.peer, theirs.peer = theirs, ours
        theirs.begin()
        ours.protocol.connection_made(ours)
        return ours, ours.protocol

    def bury(self) -> None:
        """Discard all streams at the end of the simulation, without notifying their protocols."""
        for host in self.hosts.values():
            for stream in host.streams:
                stream.forget()

    def reset(self, host: Host) -> None:
        """End all streams and listeners of a host whose process died."""
        host.listeners.clear()
        for stream in list(host.streams):
            stream.vanish()


def _open(done: "asyncio.Future[None]") -> None:
    if not done.done():
        done.set_result(None)


class Stream(asyncio.Transport):
    """One end of a connection."""

    peer: "Stream"

    def __init__(self, network: Network, host: Host, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.protocol = protocol
        self._network = network
        self._host = host
        self._last_arrival = 0.0
        self._closing = False
        self._is_lost = False
        self._is_paused = False
        self._held: list[bytes] = []
        self.unread_bytes = 0
        """Bytes that were sent here and not read yet."""
        host.streams[self] = None

    def begin(self) -> None:
        """Schedule ``connection_made`` in the protocol's process."""
        self._call(self.protocol.connection_made, self)

    def write(self, data: Any) -> None:
        """Send bytes."""
        if data and not self._closing:
            self.peer.unread_bytes += len(data)
            self._send(self.peer.take, bytes(data))

    def writelines(self, list_of_data: Any) -> None:
        """Send bytes."""
        self.write(b"".join(list_of_data))

    def close(self) -> None:
        """Send what was written, then end."""
        if not self._closing:
            self._closing = True
            self._send(self.peer.end)
            self._lose(None)

    abort = close

    def vanish(self) -> None:
        """Close the stream of a dead process, and notify only the remote end."""
        self.forget()
        self._host.streams.pop(self, None)
        self._send(self.peer.end)

    def forget(self) -> None:
        """Neither send nor receive any more."""
        self._closing = self._is_lost = True

    def take(self, data: bytes) -> None:
        """Receive bytes."""
        if not self._is_lost:
            self._call(self._receive, data)

    def end(self) -> None:
        """Handle a close by the remote end."""
        if not self._is_lost:
            self._call(self._receive_end)

    def _receive(self, data: bytes) -> None:
        if self._is_paused:
            self._held.append(data)
        else:
            self.unread_bytes -= len(data)
            if not self._closing:
                self.protocol.data_received(data)

    def _receive_end(self) -> None:
        if not self._closing:
            self._closing = True
            self.protocol.eof_received()
            self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        if not self._is_lost:
            self._is_lost = True
            self._host.streams.pop(self, None)
            self._call(self.protocol.connection_lost, error)

    def _send(self, arrive: Callable[..., None], *args: object) -> None:
        """Schedule a callback at the remote end, after everything that was sent earlier."""
        network = self._network
        self._last_arrival = max(network.loop.time() + network.latency(), self._last_arrival)
        way = self._host.name, self.peer._host.name
        network.loop.call_at(self._last_arrival, network.pass_on, *way, lambda: arrive(*args))

    def _call(self, callback: Callable[..., object], *args: object) -> None:
        self._network.loop.call_soon(callback, *args, context=self._host.context)

    # the rest of asyncio's interface

    def is_closing(self) -> bool:
        """Return True if it was closed."""
        return self._closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return ``default``, because there is no socket."""
        return default

    def pause_reading(self) -> None:
        """Buffer incoming data."""
        self._is_paused = True

    def resume_reading(self) -> None:
        """Deliver the buffered data."""
        self._is_paused = False
        held, self._held = self._held, []
        for data in held:
            self._receive(data)

    def can_write_eof(self) -> bool:
        """Return False: half-close is not supported."""
        return False

    def get_write_buffer_size(self) -> int:
        """Return 0, because written data is sent immediately."""
        return 0
