"""A simulated agent with its own certificate and connection, which loads tables but keeps no rows.

Its delays, timeouts and retries come from the code and the constants of the real client.
"""

import asyncio
import ssl
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final

import msgspec
from nats.aio.client import DEFAULT_CONNECT_TIMEOUT

from bench.scale.rows import node_row
from bench.scale.servers import CLIENT_PORTS
from bench.scale.storms.connection import Connection
from bench.scale.storms.interests import ROOT, Interests
from cilia.bus import BusConfig
from cilia.bus.connection import PINGS, next_server
from cilia.bus.link import MAX_HANDSHAKE_SECONDS, ReconnectSpread
from cilia.contracts.distribution import Beacon, SnapshotRequest
from cilia.contracts.ids import Incarnation
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import ADDRESSES, RESOLVED
from cilia.table.resync import ResyncSchedule
from cilia.table.shards import ResyncReason

MAX_HANDSHAKES: Final = 32
"""Concurrent TLS handshakes. More would stall the one event loop that all agents share."""
PING_SECONDS: Final = BusConfig().ping_seconds
REGISTRATION: Final = "registration"
"""Scheduled and retried like a table."""
_CONNECT: Final = b'CONNECT {"verbose":false,"headers":true,"no_responders":true,"name":"bench.%b"}\r\nPING\r\n'
_UINT_BYTES: Final = {0xCC: 2, 0xCD: 3, 0xCE: 5, 0xCF: 9}
_TRUE: Final = 0xC3


@dataclass(slots=True)
class Shared:
    """What all simulated agents have in common."""

    host: str
    nodes: int
    incarnations: Mapping[int, Incarnation]
    beacons: dict[str, Beacon] = field(default_factory=dict)
    """The latest beacon of each table that has a publisher."""
    counts: Counter[str] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)
    handshakes: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MAX_HANDSHAKES))
    random: Random = field(default_factory=Random)


@dataclass(slots=True)
class _Server:
    port: int
    reconnects: int = 0


def read_part(head: bytes) -> tuple[int, bool]:
    """Return ``part`` and ``last`` from the start of an encoded SnapshotChunk."""
    start = end = 1
    for _ in range(4):
        start, end = end, end + _UINT_BYTES.get(head[end], 1)
    return msgspec.msgpack.decode(head[start:end]), head[end] == _TRUE


class Agent:
    """One node's agent. It begins with current tables."""

    def __init__(self, number: int, tls: ssl.SSLContext, interests: Interests, shared: Shared) -> None:
        self._number, self._row, self._tls = number, node_row(number), tls
        self._interests, self._shared = interests, shared
        self._servers = [*map(_Server, CLIENT_PORTS)]
        self._stale: dict[str, ResyncReason] = {}
        self._positions: dict[str, Beacon] = {}
        self._expected: dict[str, tuple[int, int]] = {}
        """Table -> the number of its latest request, and the next part of the response."""
        self._schedule = ResyncSchedule(shared.random)
        self._requests = 0
        self._has_tried = False
        """Only the first attempt to connect after a start is not spread."""
        self.spread = ReconnectSpread()
        self._connection = Connection(self._receive, self._count_error)

    @property
    def is_connected(self) -> bool:
        """Whether a server has accepted all its subscriptions."""
        return self._connection.is_open and self._connection.pongs >= 2

    @property
    def lacking(self) -> list[str]:
        """The tables that are not current, and the connection if it is down."""
        return [*self._stale] if self.is_connected else [*self._stale, "connection"]

    def request(self, subject: str, payload: bytes, name: str = "ignored.0") -> None:
        """Send a request, unless the agent is disconnected."""
        if self.is_connected:
            self._connection.publish(subject, payload, f"_INBOX.agent.{self._row.name}.sim.{name}")

    def restart(self) -> None:
        """Lose the connection and all tables."""
        tables = self._interests.shards.keys() & self._shared.beacons.keys()
        self._stale = dict.fromkeys((REGISTRATION, *tables), ResyncReason.NEW)
        self._positions, self._expected, self._has_tried = {}, {}, False
        self._servers = [*map(_Server, CLIENT_PORTS)]
        self._connection.abort()

    async def run(self) -> None:
        """Stay connected until cancelled."""
        shared = self._shared
        try:
            while True:
                await self._connect()
                self._schedule, self._expected = ResyncSchedule(shared.random), {}
                await self._serve()
                shared.counts["disconnects"] += 1
                for table in self._interests.shards.keys() & shared.beacons.keys() - self._stale.keys():
                    self._stale[table], self._positions[table] = ResyncReason.SUSPECT, shared.beacons[table]
        finally:
            self._connection.abort()

    def _has(self, table: str) -> bool:
        return self._stale.get(table) is not ResyncReason.NEW

    async def _connect(self) -> None:
        loop, shared, seconds = asyncio.get_running_loop(), self._shared, float(DEFAULT_CONNECT_TIMEOUT)
        while True:
            nodes, self._has_tried = shared.nodes * self._has_tried, True
            server, delay = next_server(self._servers, None, self.spread.seconds(nodes, time.monotonic()))
            await asyncio.sleep(delay)
            self._connection = Connection(self._receive, self._count_error)
            try:
                async with shared.handshakes, asyncio.timeout(seconds):
                    await loop.create_connection(lambda: self._connection, shared.host, server.port, ssl=self._tls)
                self._connection.write(_CONNECT % self._row.name.encode())
                async with asyncio.timeout(seconds):
                    await self._connection.changed.wait()
            except ConnectionRefusedError:
                server.reconnects += 1
                continue
            except OSError as error:
                self._connection.abort()
                if isinstance(error, TimeoutError):
                    shared.counts["handshake_timeouts"] += 1
                    seconds = min(2 * seconds, MAX_HANDSHAKE_SECONDS)
            self.spread.note_handshake(time.monotonic())
            if self._connection.is_open:
                server.reconnects = 0
                return
            server.reconnects += 1

    async def _serve(self) -> None:
        connection, ping_at = self._connection, time.monotonic() + PING_SECONDS
        peers = self._interests.peer_commands if self._has(RESOLVED.name) else b""
        connection.write(self._interests.commands + peers + b"PING\r\n")
        while connection.is_open:
            connection.changed.clear()
            if (now := time.monotonic()) >= ping_at:
                ping_at = now + PING_SECONDS
                connection.unanswered_pings += 1
                connection.write(b"PING\r\n")
                if connection.unanswered_pings > PINGS:
                    connection.abort()
            due = self._stale
            if not self._has(RESOLVED.name):  # only the policy names the peers
                due = {table: reason for table, reason in due.items() if table != ADDRESSES.name}
            for table in self._schedule.choose(due, now) if self.is_connected else ():
                self._load(table)
            with suppress(TimeoutError):
                async with asyncio.timeout(min(ping_at, self._schedule.next_time() or ping_at) - now + 0.002):
                    await connection.changed.wait()

    def _load(self, table: str) -> None:
        self._requests += 1
        self._expected[table], name, row = (self._requests, 0), f"{table}.{self._requests}", self._row
        self._shared.counts["requests"] += 1
        if table == REGISTRATION:
            incarnation = self._shared.incarnations[self._number]
            register = RegisterNode(row.name, row.ipv4, incarnation=incarnation, blocks=row.pod_cidrs)
            self.request(f"{ROOT}.request.ipam.register.{row.name}", msgspec.json.encode(register), name)
            return
        shards, seen = tuple(self._interests.shards[table].split()), self._positions.get(table, Beacon(0, 0, 0))
        token, named = (EVERY_SHARD, shards) if len(shards) > 1 else (shards[0].replace("*", EVERY_SHARD), ())
        request = SnapshotRequest(seen.epoch, seen.sequence, seen.sequence, named, combines_rules=True)
        self.request(f"{ROOT}.snapshot.{table}.{token}", msgspec.msgpack.encode(request), name)

    def _receive(self, subject: bytes, head: bytes, size: int) -> None:
        if not subject.startswith(b"_INBOX."):
            return
        _, table, number = subject.decode().rsplit(".", 2)
        latest, expected = self._expected.get(table, (-1, 0))
        self._shared.counts["bytes"] += size
        if int(number) != latest:
            self._shared.counts["wasted_bytes"] += size * (table != "ignored")
            return
        if not head or table == REGISTRATION:
            part, is_last = (0 if head.startswith(b'{"ok":{') else -1), True
        else:
            part, is_last = read_part(head)
        if part == expected and not is_last:
            self._expected[table] = latest, part + 1
            self._schedule.progress(table, time.monotonic())
            return
        del self._expected[table]
        if part == expected:
            if self._stale.pop(table) is ResyncReason.NEW and table == RESOLVED.name:
                self._connection.write(self._interests.peer_commands)
        else:
            self._schedule.fail(table, time.monotonic())
        self._connection.changed.set()

    def _count_error(self, text: str) -> None:
        self._shared.errors[text] += 1
