"""Tests that the simulated etcd gives the same responses, errors and events as the real one."""

import asyncio
from contextlib import aclosing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from cilia.bus import BusConfig
from cilia.runtime.errors import Failure
from cilia.store.kvstore import EtcdConfig, LeaseNotFound, connect_kvstore
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.schema import message
from laboratory.simulation.servers import store
from tests.unit.laboratory.simulation.servers.places import servers, told_by_doubles, told_by_servers

KEYS = [f"f/{letter}/{number}".encode() for letter in "ab" for number in range(4)]
RANGES = ((b"f/a/", b"f/a0"), (b"f/", b"f0"), (b"f/a/1", b"f/b/2"), (b"\0", b"\0"))
LEASES = (11, 12, 13)
STEPS = 400


class Requests:
    """Requests at random, half of which meet what others left."""

    def __init__(self, seed: int) -> None:
        self._chance = Random(seed)
        self.revision = 1

    def draw(self) -> tuple[str, Any, str]:
        """Return a method, its request, and the type of the answer."""
        chance = self._chance
        match chance.choices(("txn", "range", "grant", "revoke", "keep", "compact"), (20, 8, 2, 1, 1, 1))[0]:
            case "txn":
                return "KV/Txn", self._txn(2), "TxnResponse"
            case "range":
                return "KV/Range", self._range(), "RangeResponse"
            case "grant":
                return (
                    "Lease/LeaseGrant",
                    message("LeaseGrantRequest")(ID=chance.choice(LEASES), TTL=500),
                    "LeaseGrantResponse",
                )
            case "revoke":
                return (
                    "Lease/LeaseRevoke",
                    message("LeaseRevokeRequest")(ID=chance.choice(LEASES)),
                    "LeaseRevokeResponse",
                )
            case "keep":
                request = message("LeaseTimeToLiveRequest")(ID=chance.choice(LEASES))
                return "Lease/LeaseTimeToLive", request, "LeaseTimeToLiveResponse"
            case _:
                request = message("CompactionRequest")(revision=self._some_revision(), physical=True)
                return "KV/Compact", request, "CompactionResponse"

    def _some_revision(self) -> int:
        return max(1, self.revision + self._chance.choice((-40, -10, -3, -1, 0, 1)))

    def _range(self) -> Any:
        chance, request = self._chance, message("RangeRequest")()
        request.key, request.range_end = chance.choice([*RANGES, *((key, b"") for key in KEYS)])
        request.limit = chance.choice((0, 0, 1, 2))
        request.revision = chance.choice((0, self._some_revision()))
        return request

    def _txn(self, depth: int) -> Any:
        chance, request = self._chance, message("TxnRequest")()
        for _ in range(chance.randrange(3)):
            compare = request.compare.add(result=chance.randrange(4), target=chance.randrange(4))
            compare.key, compare.range_end = chance.choice([*RANGES, *((key, b"") for key in KEYS)])
            name = store.TARGETS[compare.target]
            setattr(compare, name, str(chance.randrange(3)).encode() if name == "value" else self._operand(name))
        for branch in (request.success, request.failure):
            for _ in range(chance.randrange(4)):
                self._operation(branch.add(), depth)
        return request

    def _operand(self, name: str) -> int:
        return self._chance.choice((0, 1, 2)) if name == "version" else self._chance.choice((0, self._some_revision()))

    def _operation(self, op: Any, depth: int) -> None:
        chance = self._chance
        match chance.choice(("put", "put", "delete", "range", "txn" if depth else "put")):
            case "put":
                lease = chance.choice((0, 0, 0, *LEASES))
                op.request_put.key, op.request_put.value = chance.choice(KEYS), str(chance.randrange(3)).encode()
                op.request_put.lease = lease
            case "delete":
                part = op.request_delete_range
                part.key, part.range_end = chance.choice([*RANGES[:3], *((key, b"") for key in KEYS)])
            case "range":
                op.request_range.key, op.request_range.range_end = chance.choice(RANGES[:3])
            case _:
                op.request_txn.CopyFrom(self._txn(depth - 1))


def without_names(response: Any) -> str:
    """Return a response as text, without what names this server; nested headers have no meaning."""
    for field in ("cluster_id", "member_id", "raft_term"):
        response.header.ClearField(field)
    _forget_nested_headers(response)
    if response.DESCRIPTOR.name == "LeaseTimeToLiveResponse":
        response.TTL = min(response.TTL, 0)  # seconds went by
    return str(response)


def _forget_nested_headers(response: Any) -> None:
    for part in getattr(response, "responses", ()):
        kind = part.WhichOneof("response")
        inner = getattr(part, kind)
        inner.ClearField("header")
        _forget_nested_headers(inner)


async def ask_at_random(seed: int, config: EtcdConfig) -> list[str]:
    requests, channel, told = Requests(seed), Channel(config), list[str]()
    for _ in range(STEPS):
        method, request, reply = requests.draw()
        try:
            response = await channel.call(method, request, reply, idempotent=False)
        except Failure as failure:
            told.append(f"{method} {request}: {type(failure).__name__} {getattr(failure, 'status', '')}")
            continue
        requests.revision = max(requests.revision, response.header.revision)
        told.append(f"{method} {request}: {without_names(response)}")
    await channel.close()
    async with connect_kvstore(config) as etcd:
        for start in range(1, requests.revision + 1, 7):
            told.append(f"watch from {start}: {await watched(etcd, start, requests.revision)}")
    return told


async def watched(etcd: Any, start: int, last: int) -> list[tuple[int, str, bytes, bool]] | str:
    """Return the events of a watch up to a revision, or its error; in one revision in any order."""
    found: list[tuple[int, str, bytes, bool]] = []
    await etcd.put("g", b"")
    async with aclosing(etcd.watch("", start)) as batches:
        try:
            async for batch in batches:
                found += [
                    (each.revision, each.key, each.record.value, each.removed)
                    for each in batch.events
                    if each.revision <= last
                ]
                if batch.revision > last:
                    break
        except Failure as failure:
            return type(failure).__name__
    return sorted(found)


@pytest.mark.parametrize("seed", range(3))
def test_simulated_etcd_matches_real_etcd_on_random_requests(seed: int, tmp_path: Path) -> None:
    async def script(_nats: BusConfig, etcd: EtcdConfig) -> list[str]:
        return await ask_at_random(seed, etcd)

    with servers(tmp_path) as (nats, etcd):
        real = told_by_servers(script, nats, etcd)
    double = told_by_doubles(script)
    for ours, theirs in zip(double, real, strict=True):
        assert ours == theirs


async def watch_while_idle(_nats: BusConfig, config: EtcdConfig) -> list[object]:
    async with connect_kvstore(config) as etcd:
        start = await etcd.put("k/0", b"") + 1
        async with aclosing(etcd.watch_once("k/", start)) as batches:
            return [(await anext(batches)).events for _ in range(6)]


def test_idle_watch_stays_open_on_simulated_etcd() -> None:
    assert told_by_doubles(watch_while_idle) == [()] * 6


async def use_leases(_nats: BusConfig, config: EtcdConfig) -> list[object]:
    """Have one lease run out and keep another alive."""
    async with connect_kvstore(config) as etcd:
        short, kept = await etcd.grant(2), await etcd.grant(2)
        await etcd.put("k/short", b"", short)
        await etcd.put("k/kept", b"", kept)
        for _ in range(8):
            await asyncio.sleep(0.75)
            await etcd.keep_alive(kept)
        found: list[object] = [record.key for record in (await etcd.range("k/"))[0]]
        for lease in (short, kept):
            try:
                found.append(await etcd.keep_alive(lease))
            except LeaseNotFound:
                found.append("gone")
        return found


def test_simulated_etcd_deletes_keys_of_expired_lease(tmp_path: Path) -> None:
    with servers(tmp_path) as (nats, etcd):
        assert told_by_servers(use_leases, nats, etcd) == ["k/kept", "gone", 2]
    assert told_by_doubles(use_leases) == ["k/kept", "gone", 2]
