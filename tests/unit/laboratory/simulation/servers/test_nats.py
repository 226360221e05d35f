"""Tests that the simulated NATS server and the real one send the same frames and treat clients
alike.
"""

import asyncio
import re
from collections import Counter
from pathlib import Path
from random import Random
from urllib.parse import urlparse

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import EtcdConfig
from laboratory.simulation.servers.nats import matches
from tests.unit.laboratory.simulation.servers.places import servers, told_by_doubles, told_by_servers

SUBJECTS = ("a.b", "a.c", "a.b.c", "d")
PATTERNS = (*SUBJECTS, "a.*", "*.b", "a.>", ">", "a.*.c", "*")
CLIENTS = 3
STEPS = 120
GROUPED = 10
"""First sid of members of a group, which get no limit: chance would say who reaches it."""
FRAME = re.compile(rb"(H?MSG) (\S+) (\S+) (?:(\S+) )?(?:(\d+) )?(\d+)\r\n")


class Connection:
    """A client that speaks the protocol itself."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self.close = writer.close

    async def greet(self) -> None:
        assert (await self._reader.readline()).startswith(b"INFO {")
        options = (
            b'{"verbose":false,"headers":true,"no_responders":true,"echo":true,"protocol":1,"lang":"x","version":"1"}'
        )
        await self.send(b"CONNECT " + options)

    async def send(self, command: bytes = b"") -> list[tuple[str, ...]]:
        """Send a command, and return the messages that have come when the server has seen it."""
        self._writer.write((command and command + b"\r\n") + b"PING\r\n")
        found = []
        while (line := await self._reader.readline()) != b"PONG\r\n":
            if line == b"PING\r\n":
                self._writer.write(b"PONG\r\n")
            if line == b"PING\r\n" or line.startswith(b"INFO"):
                continue
            frame = FRAME.match(line)
            assert frame is not None, line
            body = await self._reader.readexactly(int(frame[6]) + 2)
            found.append(tuple((part or b"").decode() for part in (*frame.groups()[:4], body)))
        return found


async def speak(config: BusConfig, seed: int) -> list[object]:
    """Send commands at random on some connections; return what each got after each."""
    chance, told, address = Random(seed), list[object](), urlparse(config.urls[0])
    clients = [Connection(*await asyncio.open_connection(address.hostname, address.port)) for _ in range(CLIENTS)]
    for client in clients:
        await client.greet()
    for step in range(STEPS):
        subject, pattern, sid = chance.choice(SUBJECTS), chance.choice(PATTERNS), step % 7
        command = chance.choices(
            (
                f"PUB {subject} {step % 2}\r\n{'x' * (step % 2)}",
                f"PUB {subject} a.c 0\r\n",
                f"HPUB {subject} 17 19\r\nNATS/1.0\r\nx:1\r\n\r\nhi",
                f"SUB {pattern} {sid}",
                f"SUB {pattern} group {GROUPED + sid}",
                f"UNSUB {chance.choice((sid, GROUPED + sid))}",
                f"UNSUB {sid} 2",
            ),
            (6, 4, 2, 2, 2, 2, 1),
        )[0]
        chosen = chance.randrange(CLIENTS)
        got = [await clients[chosen].send(command.encode())]
        got += [await client.send() for client in clients]
        told.append((command, chosen, without_members(got)))
    for client in clients:
        client.close()
    return told


def without_members(got: list[list[tuple[str, ...]]]) -> object:
    """Return how often each message came: which member of a queue group has it is chance."""
    return Counter(frame[:2] + frame[3:] for frames in got for frame in frames)


@pytest.mark.parametrize("seed", range(3))
def test_simulated_nats_matches_real_nats_on_random_commands(seed: int, tmp_path: Path) -> None:
    async def script(nats: BusConfig, _etcd: EtcdConfig) -> list[object]:
        return await speak(nats, seed)

    with servers(tmp_path) as (nats, etcd):
        real = told_by_servers(script, nats, etcd)
    for ours, theirs in zip(told_by_doubles(script), real, strict=True):
        assert ours == theirs


async def stay_silent(config: BusConfig, _etcd: EtcdConfig) -> bytes:
    """Answer no pings; return the last line of the server."""
    address = urlparse(config.urls[0])
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    lines = [line async for line in reader]
    writer.close()
    return lines[-1]


def test_simulated_nats_disconnects_client_that_ignores_pings(tmp_path: Path) -> None:
    with servers(tmp_path) as (nats, etcd):
        real = told_by_servers(stay_silent, nats, etcd)
    assert real.lower().startswith(b"-err 'stale connection'") or b"authentication timeout" in real.lower()
    assert told_by_doubles(stay_silent).lower().startswith(b"-err 'stale connection'")


async def ask_nobody(config: BusConfig, _etcd: EtcdConfig) -> str:
    async with connect_bus(config, cluster="c", name="n") as bus:
        try:
            await bus.request("a.b", Empty(), Empty)
        except Unavailable as error:
            return str(error)
    return ""


def test_simulated_nats_request_without_responders_fails_immediately(tmp_path: Path) -> None:
    with servers(tmp_path) as (nats, etcd):
        assert told_by_servers(ask_nobody, nats, etcd) == "a is unavailable: no running instance serves 'b'"
    assert told_by_doubles(ask_nobody) == "a is unavailable: no running instance serves 'b'"


@pytest.mark.parametrize(
    ("pattern", "subject", "is_meant"),
    [
        ("a.>", "a", False),
        ("a.>", "a.b.c", True),
        ("*", "a.b", False),
        (">", "a", True),
        ("a.*", "a.b", True),
        ("b.*", "a.b", False),
    ],
)
def test_simulated_nats_matches_subject_wildcards_like_real_nats(pattern: str, subject: str, is_meant: bool) -> None:
    assert matches(pattern, subject.split(".")) == is_meant
