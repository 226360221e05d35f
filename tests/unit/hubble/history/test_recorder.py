"""Tests recording and querying the history of cluster state, over a fake bus."""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from cilia.bus.rpc.calls import serve
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, VerdictReason
from cilia.contracts.flow_events import ObserveFlows, RecallFlows
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.messages import Empty, Message
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node, PolicyObject
from cilia.contracts.timeline import ExplainAt, ListAt, Page, PastEndpoint, PastIdentity, PastPolicy, Span, Timeline
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused
from cilia.runtime.process.lifecycle import supervise
from cilia.table.publisher import TablePublisher
from laboratory.wait import wait_until
from services.hubble.history.config import HistoryConfig
from services.hubble.history.database import Database
from services.hubble.history.subsystem import open_history
from services.hubble.history.timeline.journal import Entry
from services.hubble.history.timeline.recorder import SCHEMA, TABLES, append
from tests.cluster.commands.shell import isolate
from tests.fakes.bus import Broker

NODE = NodeName("node1")
DB = Endpoint(NODE, EndpointId(1), Identity(300), "10.0.0.5", "", "shop", "db", (("sql", "TCP", 5432),))
LABELS = ("k8s:app=db", f"k8s:{NAMESPACE}=shop")
KEY, POLICY = "CiliumNetworkPolicy/shop/db", PolicyObject("CiliumNetworkPolicy", "shop", "db", isolate("db"), "ann", 7)
ROWS: dict[str, dict[Any, Any]] = {
    "policies": {KEY: POLICY},
    "identities": {300: IdentityRow(LABELS)},
    "endpoints": {EndpointKey(NODE, DB.id): DB},
    "nodes": {NODE: Node(NODE, "192.0.2.1")},
    "prefixes": {},
}


class World:
    """Owners of the tables, hubble's connection, and a client's."""

    def __init__(self) -> None:
        broker = Broker()
        self.bus, self.hubble = broker.bus(), broker.bus()
        self.owners = {table.name: TablePublisher(self.bus, table) for table in TABLES}
        for name, owner in self.owners.items():
            owner.reset(ROWS[name], 1, 1)
            owner.lead()

    async def ask(self, call: str, request: Message, reply: Any) -> Any:
        return await self.bus.request(self.bus.subjects.request("hubble", call), request, reply, timeout=60)

    async def recorded(self) -> int:
        """Return a time, later than now, that is recorded."""
        began_ns = time.time_ns()

        async def later() -> list[int]:
            spans = (await self.ask("timeline", Empty(), Timeline)).spans
            return [each.until_ns for each in spans if each.until_ns > began_ns]

        return (await wait_until(later))[-1]

    async def remove_all(self, table: str) -> int:
        """Empty a table; returns a time at which the record has that."""
        self.owners[table].commit(2, {}, ROWS[table])

        async def emptied() -> int:
            time_ns = await self.recorded()
            return 0 if (await self.ask(f"{table}-at", ListAt(time_ns), Page[Any])).items else time_ns

        return await wait_until(emptied)

    async def because(self, time_ns: int, source: str = "world") -> Any:
        flow = ExplainFlow(PeerSelector(source), PeerSelector("shop/db"), "sql/TCP")
        return (await self.ask("verdict-at", ExplainAt(time_ns, flow), Explained)).ingress.because


@pytest.fixture
async def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    monkeypatch.setattr("services.hubble.history.timeline.recorder.TICK_SECONDS", 0.02)
    world, stop = World(), asyncio.Event()
    config = HistoryConfig(directory=str(tmp_path / "data"), barred=("192.0.2.9",))
    async with open_history(world.hubble, config, Metrics(), cluster="test") as history:
        loops = {name: loop for owner in world.owners.values() for name, loop in owner.loops().items()}
        loops |= {**history.loops, "calls": partial(serve, world.bus, "hubble", history.calls)}
        running = asyncio.create_task(supervise(loops, stop=stop))
        await asyncio.sleep(0.01)
        yield world
        stop.set()
        await running


async def test_cluster_state_history_keeps_deleted_policies_pods_and_their_verdicts(world: World) -> None:
    closed, opened, gone = (
        await world.recorded(),
        await world.remove_all("policies"),
        await world.remove_all("endpoints"),
    )
    policy = PastPolicy(POLICY.kind, "shop", "db", POLICY.document, "ann", 7)
    assert await world.ask("policies-at", ListAt(closed), Page[PastPolicy]) == Page((policy,))
    endpoint = PastEndpoint("shop", "db", NODE, DB.id, DB.identity, DB.ipv4, "")
    assert await world.ask("endpoints-at", ListAt(opened), Page[PastEndpoint]) == Page((endpoint,))
    assert await world.because(closed) is VerdictReason.DEFAULT_DENY
    assert await world.because(closed, "192.0.2.1") is VerdictReason.HOST
    assert await world.because(opened) is VerdictReason.OPEN
    assert await world.because(opened, "192.0.2.9") is VerdictReason.PROHIBITED
    with pytest.raises(Refused, match=r"at \S+Z, 'shop/db' is not a pod"):
        await world.because(gone)


async def test_state_history_query_for_current_time_waits_for_pending_write(world: World) -> None:
    await world.recorded()
    page = await world.ask("identities-at", ListAt(time.time_ns()), Page[PastIdentity])
    assert page.items == (PastIdentity(DB.identity, LABELS),)


async def test_nats_outage_is_recorded_as_gap_in_cluster_state_history(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("services.hubble.history.timeline.journal.SILENCE_NS", 200_000_000)
    await world.recorded()
    world.hubble.disconnect()
    world.owners["policies"].commit(2, {}, [KEY])
    await asyncio.sleep(0.3)
    away_ns = time.time_ns()
    world.hubble.reconnect()
    assert await world.because(await world.recorded()) is VerdictReason.OPEN
    with pytest.raises(Refused, match="history has a gap"):
        await world.because(away_ns)


async def test_cluster_state_history_restarts_from_full_snapshot_after_file_loss(world: World, tmp_path: Path) -> None:
    before = await world.recorded()
    shutil.rmtree((tmp_path / "data").rename(tmp_path / "gone"))
    assert await world.because(await world.recorded()) is VerdictReason.DEFAULT_DENY
    with pytest.raises(Refused, match="history begins at"):
        await world.because(before)


async def test_restarted_hubble_replica_reports_downtime_before_recording_resumes(tmp_path: Path) -> None:
    database, recorded_ns = Database(tmp_path / "timeline-v1.sqlite", SCHEMA), time.time_ns()
    assert await database.transact(lambda sql: append(sql, Entry(Span(recorded_ns, recorded_ns), {}, [])))
    await database.close()
    config = HistoryConfig(directory=str(tmp_path))
    async with open_history(Broker().bus(), config, Metrics(), cluster="test") as restarted:
        page = await restarted.calls["flows"][1](RecallFlows(ObserveFlows(), 10))
    assert page.caveat.endswith("to now")
    assert page.gaps[-1].since_ns == recorded_ns
