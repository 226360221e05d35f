"""Tests that simulated freezes, crashes and partitions delay or lose messages as real ones do."""

import asyncio
from contextlib import suppress

import pytest

from laboratory.simulation.machine.network import CONNECT_SECONDS
from tests.unit.laboratory.simulation.machine.place import Place

PORT = 7


class Ears(asyncio.Protocol):
    """Server that notes what it hears, and when."""

    def __init__(self, heard: list[tuple[float, bytes]]) -> None:
        self._heard = heard

    def data_received(self, data: bytes) -> None:
        self._heard.append((asyncio.get_running_loop().time(), data))

    def connection_lost(self, exc: Exception | None) -> None:
        self._heard.append((asyncio.get_running_loop().time(), b"end"))


class Talk:
    """A place with a server that listens, and a connection of the world to it."""

    def __init__(self) -> None:
        self.place = Place()
        self.heard: list[tuple[float, bytes]] = []
        self.server = self.place.start("server", asyncio.Event().wait)
        self.server.host.listeners[PORT] = lambda: Ears(self.heard)

    async def connect(self) -> asyncio.StreamWriter:
        return (await asyncio.open_connection("server", PORT))[1]

    def words(self) -> list[bytes]:
        return [word for _, word in self.heard]


@pytest.fixture
def talk() -> Talk:
    return Talk()


def test_frozen_simulated_process_receives_queued_messages_on_resume(talk: Talk) -> None:
    async def history() -> float:
        writer = await talk.connect()
        talk.server.freeze()
        for word in (b"a", b"b", b"c"):
            writer.write(word)
            await asyncio.sleep(10)
        assert talk.heard == []
        talk.server.thaw(talk.place.loop)
        await asyncio.sleep(1)
        now = talk.place.loop.time()
        writer.close()
        return now

    ended = talk.place.run(history())
    assert talk.words() == [b"a", b"b", b"c"]
    assert all(at == ended - 1 for at, _ in talk.heard)


def test_messages_arrive_in_order_after_simulated_network_partition_heals(talk: Talk) -> None:
    async def history() -> None:
        writer = await talk.connect()
        talk.place.network.cut.add(("world", "server"))
        writer.write(b"a")
        await asyncio.sleep(5)
        writer.write(b"b")
        await asyncio.sleep(1)
        assert talk.heard == []
        talk.place.network.heal([("world", "server")])
        writer.write(b"c")
        await asyncio.sleep(1)
        writer.close()

    talk.place.run(history())
    assert talk.words() == [b"a", b"b", b"c"]


def test_simulated_connect_fails_across_partition_or_without_listener(talk: Talk) -> None:
    async def history() -> None:
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("server", PORT + 1)
        talk.place.network.cut.add(("server", "world"))
        began = talk.place.loop.time()
        with pytest.raises(TimeoutError):
            await talk.connect()
        assert talk.place.loop.time() - began >= CONNECT_SECONDS

    talk.place.run(history())


def test_killed_simulated_process_skips_cleanup_and_peers_see_eof(talk: Talk) -> None:
    ran: list[str] = []

    async def client() -> None:
        writer = await talk.connect()
        try:
            writer.write(b"a")
            await asyncio.Event().wait()
        finally:
            ran.append("finally")

    async def history() -> list[str]:
        process = talk.place.start("client", client)
        await asyncio.sleep(1)
        process.kill()
        await asyncio.sleep(1)
        assert not process.is_running
        return list(ran)

    assert talk.place.run(history()) == []
    assert talk.words() == [b"a", b"end"]


def test_closed_simulated_connection_delivers_data_before_eof(talk: Talk) -> None:
    async def history() -> None:
        writer = await talk.connect()
        writer.write(b"last")
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
        await asyncio.sleep(1)

    talk.place.run(history())
    assert talk.words() == [b"last", b"end"]
