"""Builds in-memory and file-based flow archives for tests."""

import sqlite3
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowBatch, FlowKind, FlowVerdict, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from services.hubble.history.config import Retention
from services.hubble.history.flows.archive import FlowArchive
from services.hubble.history.flows.backlog import Backlog, FlowCounters
from services.hubble.history.flows.rows import SCHEMA
from services.hubble.history.flows.search import Search
from services.hubble.history.flows.writing import append

NOW = 1_800_000_000 * 10**9
HOUR = 3600 * 10**9
ALL = RecallFlows(ObserveFlows(), 10**6, oldest_first=True)
_FLOW = Flow(NOW, NodeName("node1"), FlowKind.VERDICT, FlowVerdict.FORWARDED, "tcp", "10.0.0.1", "10.0.0.2")


class Clock:
    """Wall clock that tests set."""

    now_ns = NOW

    def __call__(self) -> int:
        return self.now_ns


def flow(number: int, **fields: Any) -> Flow:
    """Return a flow that comes so many ms after NOW."""
    return replace(_FLOW, **{"time_ns": NOW + number * 10**6, "sequence": number, **fields})


def bulky(numbers: Iterable[int], **fields: Any) -> list[Flow]:
    """Return flows that take 2 kB each, since their sources have nothing in common."""
    return [flow(number, source_labels=(f"k8s:n={number:0800}",), **fields) for number in numbers]


def batch(flows: Iterable[Flow]) -> FlowBatch:
    return FlowBatch(NodeName("node1"), tuple(flows))


@contextmanager
def in_memory(flows: Iterable[Flow]) -> Iterator[sqlite3.Connection]:
    backlog = Backlog(HOUR, FlowCounters())
    backlog.offer(batch(flows), NOW)
    with closing(sqlite3.connect(":memory:")) as sql:
        sql.executescript(SCHEMA)
        append(sql, backlog.take(), NOW)
        yield sql


def pages(sql: sqlite3.Connection, request: RecallFlows, *clock: Any) -> list[RecalledFlows]:
    found = [Search(sql, request, *clock).page()]
    while found[-1].next:
        found.append(Search(sql, replace(request, before=found[-1].next), *clock).page())
    return found


def joined(found: Iterable[RecalledFlows]) -> list[Flow]:
    return [each for page in found for each in page.flows]


@asynccontextmanager
async def opened(directory: Path, mebibytes: int = 1024, clock: Clock | None = None) -> AsyncIterator[FlowArchive]:
    archive = FlowArchive(directory, Retention(mebibytes << 20, HOUR), clock or Clock())
    try:
        yield archive
    finally:
        await archive.close()


async def write(archive: FlowArchive, flows: Iterable[Flow]) -> None:
    archive.offer(batch(flows))
    await archive.flush()


async def kept(archive: FlowArchive) -> list[int]:
    """Return the numbers of all its flows."""
    return [each.sequence for each in joined(await archive.database.read(lambda sql: pages(sql, ALL)))]
