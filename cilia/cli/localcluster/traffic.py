"""Traffic between pods of a local cluster: an HTTP request, and a UDP stream that counts loss."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from typing import Final

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.timeouts import sliced_timeout

POLL_SECONDS: Final = 0.02
ATTEMPT_SECONDS: Final = 0.4
"""Timeout of one attempt, after which it counts as dropped. Delivery takes less than 1 ms."""
NO_REPLY_SECONDS: Final = 0.3
"""Time to wait for replies at the end of a stream that has received none."""
LATE_REPLY_SECONDS: Final = 2.0
"""Time without further replies after which the missing packets count as lost."""


@dataclass(slots=True)
class PacketCounts:
    """Counts of the packets or attempts that were sent, and of the replies."""

    sent: int = 0
    received: int = 0
    missing: tuple[int, ...] = ()
    """Sequence numbers, from 0, of the packets without a reply. Set when the stream ends."""

    @property
    def lost(self) -> int:
        """Packets that were sent and never came back."""
        return self.sent - self.received

    async def wait_for_more(self, count: int) -> None:
        """Wait until ``count`` more packets have been sent."""
        enough = self.sent + count
        async with asyncio.timeout(60):
            while self.sent < enough:  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS)

    async def settle(self) -> None:
        """Wait until every packet has a reply, or until replies stop arriving.

        The reply to the last packet is not enough, because earlier packets may still be queued on
        another CPU.
        """
        quiet_seconds, received = 0.0, self.received
        while self.lost and quiet_seconds < (LATE_REPLY_SECONDS if received else NO_REPLY_SECONDS):
            await asyncio.sleep(POLL_SECONDS)
            quiet_seconds = quiet_seconds + POLL_SECONDS if self.received == received else 0.0
            received = self.received


@asynccontextmanager
async def steady_udp(client: Machine, address: str, port: int, *, per_second: int = 500) -> AsyncIterator[PacketCounts]:
    """Send numbered datagrams to an echo server on one flow. The counts are final on exit."""
    loop = asyncio.get_running_loop()
    tally = PacketCounts()
    seen: set[int] = set()
    opened = client.open_socket(socket.SOCK_DGRAM, to=address)
    opened.connect((address, port))

    async def send() -> None:
        while True:
            await loop.sock_sendall(opened, tally.sent.to_bytes(8, "big"))
            tally.sent += 1
            await asyncio.sleep(1 / per_second)

    async def receive() -> None:
        while True:
            number = int.from_bytes(await loop.sock_recv(opened, 64), "big")
            seen.add(number)
            tally.received = len(seen)

    with closing(opened):
        receiving, sending = asyncio.create_task(receive()), asyncio.create_task(send())
        try:
            yield tally
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)
            await tally.settle()
            receiving.cancel()
            await asyncio.gather(receiving, return_exceptions=True)
            tally.missing = tuple(number for number in range(tally.sent) if number not in seen)


async def http_get(client: Machine, address: str, port: int, *, seconds: float = ATTEMPT_SECONDS) -> str | None:
    """Send an HTTP GET. Return the response body, or None on an error or a timeout."""
    with closing(client.open_socket(socket.SOCK_STREAM, to=address)) as opened:
        try:
            async with sliced_timeout(seconds):
                loop = asyncio.get_running_loop()
                await loop.sock_connect(opened, (address, port))
                await loop.sock_sendall(opened, b"GET / HTTP/1.1\r\nHost: pod\r\n\r\n")
                response = b""
                while not response.partition(b"\r\n\r\n")[2]:  # servers may send head and body apart
                    part = await loop.sock_recv(opened, 4096)
                    if not part:
                        return None
                    response += part
        except (TimeoutError, OSError):
            return None
    return response.partition(b"\r\n\r\n")[2].decode().strip()
