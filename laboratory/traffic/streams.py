"""Keeps opening TCP connections while a test changes the cluster, and counts those that fail."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import PacketCounts
from laboratory.traffic.attempts import reaches_tcp


@asynccontextmanager
async def steady_connections(
    client: Machine, address: str, port: int, *, per_second: int = 100
) -> AsyncIterator[PacketCounts]:
    """Open one new TCP connection after the other, each with an echo; a failed one counts as lost.

    A SYN that is dropped would be sent again after a second, so an attempt gets less than that.
    """
    tally = PacketCounts()

    async def attempt() -> None:
        while True:
            tally.sent += 1
            tally.received += await reaches_tcp(client, address, port, seconds=0.9)
            await asyncio.sleep(1 / per_second)

    attempting = asyncio.create_task(attempt())
    try:
        yield tally
    finally:
        attempting.cancel()
        await asyncio.gather(attempting, return_exceptions=True)
        tally.sent = max(tally.sent - 1, tally.received)  # ignore the cancelled attempt
