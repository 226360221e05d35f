"""Tests history queries when hubble replicas have recorded different time ranges."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import RecalledFlows
from cilia.contracts.messages import Empty, Message
from cilia.contracts.timeline import Coverage, ListAt, Page, Span
from cilia.flows.relay.live import in_background
from cilia.runtime.errors import Unavailable
from services.hubble.history.database import FOREVER
from services.hubble.history.flows.pages import with_downtime
from services.hubble.history.replicas import Replicas, replicas_covering_more
from tests.fakes.bus import Broker
from tests.unit.hubble.history.archives import ALL

OLD = Coverage("old", (Span(10, 60), Span(70, FOREVER)), 10)
NEW = Coverage("new", (Span(50, FOREVER),), 50)
EMPTIED = Coverage("emptied", (Span(10, FOREVER),), 90)


@pytest.mark.parametrize(
    ("asked", "question", "better"),
    [
        ("new", ListAt(20), ["old", "emptied"]),
        ("old", ListAt(65), ["new", "emptied"]),
        ("new", ListAt(80), []),
        ("new", ListAt(5), []),
        ("new", Empty(), ["emptied", "old"]),
        ("without files", Empty(), ["emptied", "old", "new"]),
    ],
)
def test_history_query_goes_to_hubble_replica_with_best_time_coverage(
    asked: str, question: Message, better: list[str]
) -> None:
    assert replicas_covering_more(asked, (OLD, NEW, EMPTIED), question) == better


@asynccontextmanager
async def replica(broker: Broker, coverage: Coverage) -> AsyncIterator[Any]:
    async def survey(name: str) -> Coverage:
        return replace(coverage, replica=name)

    async def answer(request: ListAt) -> Page[str]:
        if request.after == coverage.replica:
            raise Unavailable("history", "its disk fails")
        return Page((coverage.replica,))

    replicas = Replicas(broker.bus(), {"list": (ListAt, answer)}, survey)
    async with AsyncExitStack() as stack:
        loop: Any
        for loop in replicas.loops.values():
            await stack.enter_async_context(in_background(loop()))
        await asyncio.sleep(0)
        yield replicas.calls["list"][1]


async def test_hubble_serves_history_query_locally_if_preferred_replica_fails() -> None:
    async with replica(broker := Broker(), NEW) as ask:
        async with replica(broker, OLD):
            assert (await ask(ListAt(20)))["items"] == ["old"]
            assert await ask(ListAt(20, "old")) == Page(("new",))
        assert await ask(ListAt(20)) == Page(("new",))


@pytest.mark.parametrize("step", [1, -1])
def test_flow_history_gap_is_reported_only_on_result_page_that_spans_it(step: int) -> None:
    told = [
        bool(
            with_downtime(
                RecalledFlows((), following), replace(ALL, before=before, oldest_first=step > 0), OLD.spans
            ).caveat
        )
        for before, following in pairwise((0, 30, 65, 80, 0)[::step])
    ]
    assert told == [False, False, True, False]
