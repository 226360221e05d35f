"""Sends traffic between pods throughout a chaos run, and checks each attempt against the model. It
uses new connections, and UDP flows that last as long as their pod. One-way UDP in each direction
finds a forbidden packet that arrives even though its reply would be dropped.
"""

import asyncio
import socket
import struct
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import Final

from cilia.cli.localcluster.pod import Pod
from cilia.kernel.reach.timeouts import sliced_timeout
from cilia.runtime.net.netns import NoNetworkNamespace
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.capture import MARKER
from tests.chaos.journal import Violation
from tests.chaos.world import Client, Moment, World

PORT: Final = 80
PAUSE_SECONDS: Final = 0.1
ATTEMPT_SECONDS: Final = 0.9
LATE_SECONDS: Final = 8.0
"""Wait for what must pass: on a busy machine it may be late, which is not lost. TCP sends again
what was lost; datagrams show it.
"""
MOMENT: Final = struct.Struct("!3I")
"""Start of a one-way datagram: the moment at which it was sent."""
ONE_WAY_ARRIVED: Final = "one-way arrived"


@dataclass(frozen=True, slots=True)
class Traffic:
    """Attempts of all clients to reach the servers of their groups."""

    world: World
    judged: Counter[str] = field(default_factory=Counter)
    """Attempts of which something was certain, by what had to become of them."""

    async def connect_for_ever(self, client: Client, family: int) -> None:
        """Have a client open new connections to its server, by one family of addresses.

        Raises:
            Violation: One was made that was denied, or failed that was allowed, all the while.
        """
        address = self.world.servers[client.group].addresses[family]
        while True:
            if client.pod is not None:
                attempt = partial(_connects, client.pod, address)
                with suppress(NoNetworkNamespace):  # it is being deleted
                    await self._judge(client, client.pod, f"tcp to {address}", attempt)
            await asyncio.sleep(PAUSE_SECONDS)

    async def send_for_ever(self, client: Client, family: int) -> None:
        """Have each pod of a client send datagrams on one flow, by one family of addresses.

        Raises:
            Violation: One was answered that was denied, or wasn't that was allowed, all the while.
        """
        address = self.world.servers[client.group].addresses[family]
        while True:
            pod = client.pod
            if pod is not None:
                with suppress(NoNetworkNamespace), closing(pod.open_socket(socket.SOCK_DGRAM, to=address)) as opened:
                    opened.connect((address, PORT))
                    for number in count():
                        if client.pod is not pod:
                            break
                        await self._judge(client, pod, f"udp to {address}", partial(_is_echoed, opened, number))
                        await asyncio.sleep(PAUSE_SECONDS)
            await asyncio.sleep(PAUSE_SECONDS)

    async def send_one_way_for_ever(self, client: Client, family: int, *, to_client: bool) -> None:
        """Send datagrams without replies between each pod of a client and its server.

        Raises:
            Violation: A datagram arrived that was denied for as long as it was under way.
        """
        server = self.world.servers[client.group]
        while True:
            if (pod := client.pod) is not None:
                source, destination = (server, pod) if to_client else (pod, server)
                address = destination.addresses[family]
                with (
                    suppress(NoNetworkNamespace),
                    source.open_socket(socket.SOCK_DGRAM, to=address) as sender,
                    destination.open_socket(socket.SOCK_DGRAM, to=address) as receiver,
                ):
                    receiver.bind(("", 0))
                    while client.pod is pod:
                        self._send(client, sender, (address, receiver.getsockname()[1]))
                        await asyncio.sleep(PAUSE_SECONDS)
                        self._judge_arrivals(client, pod, f"one-way udp to {address}", receiver)
            await asyncio.sleep(PAUSE_SECONDS)

    def _send(self, client: Client, sender: socket.socket, destination: tuple[str, int]) -> None:
        now = self.world.now(client)
        with suppress(OSError):  # the pod's link may be gone
            sender.sendto(MOMENT.pack(*now) + MARKER, destination)
            self.judged["one-way denied"] += not self.world.outlook(client, now).may_pass

    def _judge_arrivals(self, client: Client, pod: Pod, way: str, receiver: socket.socket) -> None:
        for sent in _arrivals(receiver):
            if not self.world.outlook(client, sent).may_pass:
                raise self._violation(client, pod, sent, f"forbidden {way} passed")
            self.judged[ONE_WAY_ARRIVED] += 1

    async def _judge(self, client: Client, pod: Pod, way: str, attempt: Callable[[float], Awaitable[bool]]) -> None:
        server, began = self.world.servers[client.group], self.world.now(client)
        sent_at = time.time()
        passed = await attempt(ATTEMPT_SECONDS if self.world.outlook(client, began).may_fail else LATE_SECONDS)
        outlook = self.world.outlook(client, began)
        if passed and client.node != server.node and began == self.world.now(client):
            self.world.hear(client.node, server.node)
        if outlook.may_pass and outlook.may_fail:
            return
        self.judged["allowed" if outlook.may_pass else "denied"] += 1
        if passed is not outlook.may_pass:
            what = f"forbidden {way} passed" if passed else f"allowed {way} failed"
            raise self._violation(client, pod, began, f"{what} (sent at {_format_time(sent_at)})")

    def _violation(self, client: Client, pod: Pod, began: Moment, what: str) -> Violation:
        server, rules = self.world.servers[client.group], self.world.rules[client.group].since(began.rule)
        return Violation(
            f"{what} between {pod.name} ({' or '.join(client.role.since(began.role))}, on {pod.node}, {pod.addresses}) "
            f"and {server.name} on {server.node}, which admits {' or '.join(rules)}"
        )


def _format_time(seconds: float) -> str:
    """Return a Unix time as the logs of the components show it."""
    return datetime.fromtimestamp(seconds, UTC).time().isoformat("milliseconds")


def _arrivals(receiver: socket.socket) -> Iterator[Moment]:
    """Yield the moment at which each waiting datagram was sent."""
    with suppress(BlockingIOError):
        while True:
            yield Moment(*MOMENT.unpack_from(receiver.recv(64)))


async def _connects(pod: Pod, address: str, seconds: float) -> bool:
    return await reaches_tcp(pod, address, PORT, seconds=seconds)


async def _is_echoed(opened: socket.socket, number: int, seconds: float) -> bool:
    """Send a number and wait for it; answers to those before may still be under way."""
    loop, message = asyncio.get_running_loop(), number.to_bytes(8, "big") + MARKER
    try:
        async with sliced_timeout(seconds):
            await loop.sock_sendall(opened, message)
            while await loop.sock_recv(opened, 64) != message:
                pass
    except (TimeoutError, OSError):
        return False
    return True
