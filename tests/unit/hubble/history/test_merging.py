"""A query returns the flows of all replicas once, and only the gaps that all replicas have."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, HistoryGap, RecalledFlows, RecallFlows
from cilia.contracts.timeline import Coverage, Span
from cilia.flows.relay.gaps import FOREVER, MAX_GAPS, limit_gaps
from cilia.flows.relay.history import HistoryReader
from cilia.flows.relay.live import in_background
from cilia.runtime.errors import Unavailable
from services.hubble.history.flows.pages import merge_pages
from services.hubble.history.flows.search import Search
from services.hubble.history.replicas import Replicas
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time
from tests.unit.cli.commands.samples import NODE1, NODE2
from tests.unit.hubble.history.archives import ALL, NOW, flow, in_memory


@given(
    st.lists(st.tuples(st.integers(1, 8), st.sampled_from(["a", "b", "ab"])), max_size=30),
    st.integers(1, 9),
    st.booleans(),
)
@example([(1, "a"), (1, "a"), (1, "b"), (1, "b")], 2, False)
def test_flow_history_merged_from_replicas_has_each_flow_once(
    held: list[tuple[int, str]], last: int, forwards: bool
) -> None:
    """Flows share times, as connection records do, so the replicas give them different places."""
    flows = {flow(at, time_ns=NOW + time * 600_000): names for at, (time, names) in enumerate(sorted(held))}

    async def history(request: RecallFlows) -> RecalledFlows:
        ours, theirs = (Search(sql, request).page() for sql in (a, b))
        return merge_pages(request, [ours, theirs])

    async def read() -> list[Flow]:
        agents: Any = SimpleNamespace(history=history)
        return [each async for each in HistoryReader(agents).flows(replace(ALL, last=last, oldest_first=forwards))]

    with (
        in_memory(each for each in flows if "a" in flows[each]) as a,
        in_memory(each for each in flows if "b" in flows[each]) as b,
    ):
        found = asyncio.run(read())
    assert Counter(found) == Counter([*flows])
    assert [each.time_ns for each in found] == sorted((each.time_ns for each in flows), reverse=not forwards)


def test_merged_flow_history_reports_only_gaps_common_to_all_replicas() -> None:
    old = RecalledFlows((), 0, 10, gaps=(HistoryGap(20, 30), HistoryGap(60, 70), HistoryGap(80, 90, NODE1)))
    new = RecalledFlows((), 0, 25, gaps=(HistoryGap(40, 50), HistoryGap(65, 85, NODE2)))
    page = merge_pages(ALL, [old, new])
    assert (page.since_ns, page.gaps) == (10, (HistoryGap(20, 25), HistoryGap(65, 70, NODE2)))
    assert page.caveat.endswith("and in 1 earlier gap")


def test_excess_flow_history_gaps_are_merged_instead_of_dropped() -> None:
    gaps = limit_gaps(HistoryGap(10 * at, 10 * at + 1, NODE1) for at in range(1, MAX_GAPS + 3))
    assert (len(gaps), gaps[:2]) == (MAX_GAPS, (HistoryGap(10, 31), HistoryGap(40, 41, NODE1)))


@in_fake_time
async def test_flow_history_query_returns_results_of_other_replicas_when_one_fails() -> None:
    broker, faults, calls = Broker(), dict[int, str](), []

    async def survey(name: str) -> Coverage:
        return Coverage(name, (Span(1, 30), Span(40, FOREVER)), 1)

    async def recall(number: int, _: RecallFlows) -> RecalledFlows:
        await asyncio.sleep(3600 * (faults.get(number) == "hangs"))
        if number in faults:
            raise Unavailable("history", "its disk fails")
        gaps = (HistoryGap(10, 20),) if number == 1 else (HistoryGap(30, 40),)
        return RecalledFlows((flow(number), flow(3)), 0, 1, gaps=gaps, shifts=(0, 0))

    async def ask() -> tuple[list[int], list[int]]:
        page: Any = await calls[0](ALL)
        return [each.sequence for each in page.flows], [gap.since_ns for gap in page.gaps]

    async with AsyncExitStack() as stack:
        for number in (1, 2):
            replica = Replicas(broker.bus(), {"flows": (RecallFlows, partial(recall, number))}, survey)
            calls.append(replica.calls["flows"][1])
            loop: Any
            for loop in replica.loops.values():
                await stack.enter_async_context(in_background(loop()))
        for fault in ("hangs", "fails"):
            faults = {}
            await asyncio.sleep(2)
            assert await ask() == ([1, 2, 3], [])
            faults = {1: fault}
            assert await ask() == ([2, 3], [30])
            faults = {2: fault}
            assert await ask() == ([1, 3], [10])
