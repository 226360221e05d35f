"""Tests that the continuous traffic helpers distinguish lost packets from late ones."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from cilia.cli.localcluster import traffic
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import PacketCounts, steady_udp
from cilia.kernel.reach.timeouts import SLICES, sliced_timeout
from laboratory.traffic.attempts import reaches_tcp, reaches_udp
from laboratory.traffic.streams import steady_connections

HERE = "127.0.0.1"


class Loopback(Machine):
    """This machine, without a namespace of its own."""

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        opened = socket.socket(socket.AF_INET, kind, protocol)
        opened.setblocking(False)
        return opened


CLIENT = Loopback(name="here", ipv4=HERE, network="")


class Echo(asyncio.DatagramProtocol):
    """Sends back all datagrams but those that a test wants to lose."""

    def __init__(self, loses: set[int]) -> None:
        self._loses = loses
        self._number = 0

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:  # type: ignore[override]
        self._transport = transport

    def datagram_received(self, data: bytes, address: tuple[str, int]) -> None:
        if self._number not in self._loses:
            self._transport.sendto(data, address)
        self._number += 1


@asynccontextmanager
async def echo(*loses: int) -> AsyncIterator[int]:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(lambda: Echo(set(loses)), (HERE, 0))
    try:
        yield transport.get_extra_info("sockname")[1]
    finally:
        transport.close()


async def test_traffic_generator_reports_no_loss_when_all_packets_get_replies() -> None:
    async with echo() as port, steady_udp(CLIENT, HERE, port, per_second=2000) as tally:
        await tally.wait_for_more(20)
    assert tally.sent >= 20
    assert (tally.lost, tally.missing) == (0, ())


async def test_traffic_generator_counts_unanswered_packets_as_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "LATE_REPLY_SECONDS", 0.05)
    async with echo(3, 4) as port, steady_udp(CLIENT, HERE, port, per_second=2000) as tally:
        await tally.wait_for_more(20)
    assert (tally.lost, tally.missing) == (2, (3, 4))


async def test_reply_after_traffic_generator_stops_is_not_counted_as_lost() -> None:
    tally = PacketCounts(sent=5, received=3)

    async def come_late() -> None:
        for number in (3, 4):
            await asyncio.sleep(0.05)
            tally.received = number + 1

    late = asyncio.create_task(come_late())
    await tally.settle()
    await late
    assert tally.lost == 0


async def test_traffic_generator_counts_reordered_reply_as_late_not_lost() -> None:
    tally = PacketCounts(sent=5, received=3)

    async def come_late() -> None:
        await asyncio.sleep(2 * traffic.NO_REPLY_SECONDS)
        tally.received = 5

    late = asyncio.create_task(come_late())
    await tally.settle()
    await late
    assert tally.lost == 0


async def test_traffic_generator_that_sent_nothing_finishes_without_waiting() -> None:
    async with asyncio.timeout(5):
        await PacketCounts().settle()


async def test_stopping_traffic_generator_does_not_count_open_connection_as_lost() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(64))
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(answer, HERE, 0)
    async with server:
        async with steady_connections(CLIENT, HERE, server.sockets[0].getsockname()[1], per_second=1000) as tally:
            await tally.wait_for_more(5)
        await asyncio.sleep(0.05)  # the server's side of the one that was cut short
    assert tally.sent >= 4
    assert tally.lost == 0


async def test_traffic_helper_reports_refusing_or_silent_server_as_unreachable() -> None:
    with socket.socket() as bound, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        bound.bind((HERE, 0))
        assert not await reaches_tcp(CLIENT, HERE, bound.getsockname()[1], seconds=5)
        silent.bind((HERE, 0))
        assert not await reaches_udp(CLIENT, HERE, silent.getsockname()[1], seconds=0.05)


async def test_one_process_stall_does_not_exhaust_traffic_generator_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 100.0
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "time", lambda: now)
    rounds = 0

    async def run_late() -> None:
        nonlocal now, rounds
        async with sliced_timeout(SLICES * 1.0):
            while True:
                now += 50.0  # every turn of the loop comes later than the whole patience
                rounds += 1
                await asyncio.sleep(0)

    with pytest.raises(TimeoutError):
        await run_late()
    assert rounds >= SLICES


async def test_traffic_generator_timeout_does_not_fire_after_completion() -> None:
    async with sliced_timeout(traffic.ATTEMPT_SECONDS):
        pass
    await asyncio.sleep(0)
