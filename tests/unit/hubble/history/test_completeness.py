"""Tests that the flow archive records gaps, and stores a flow once even if an agent sends
it again.
"""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import AgentRun, HistoryGap, ObserveFlows, StreamPosition
from services.hubble.history.flows.completeness import NODE_GAPS, add_gaps, read_gaps
from tests.unit.cli.commands.samples import NODE1, NODE2
from tests.unit.hubble.history.archives import ALL, HOUR, NOW, Clock, batch, flow, in_memory, kept, opened, write

SECOND = 10**9


@pytest.mark.parametrize(
    ("counts", "since_ms"),
    [({"lost": 1}, 1), ({"skipped": 1}, 8500), ({"is_refused": True}, 8500), ({"limited": 1}, 0)],
)
async def test_flow_history_records_gap_when_node_reports_lost_flows(
    tmp_path: Path, counts: dict[str, Any], since_ms: int
) -> None:
    async with opened(tmp_path, clock=(clock := Clock())) as archive:
        await write(archive, [flow(1)])
        clock.now_ns += 10 * SECOND
        archive.offer(replace(batch(()), **counts))
    async with opened(tmp_path, clock=clock) as archive:
        expected = (HistoryGap(NOW + since_ms * 10**6, clock.now_ns, NODE1),) if since_ms else ()
        assert (await archive.query_flows(ALL)).gaps == expected
        assert (await archive.query_flows(replace(ALL, since_ns=clock.now_ns))).gaps == ()
        assert (await archive.query_flows(replace(ALL, wanted=ObserveFlows(nodes=(NODE2,))))).gaps == ()


async def test_flow_history_reports_failed_write_as_gap(tmp_path: Path) -> None:
    async with opened(tmp_path) as archive:
        await archive.database.transact(lambda sql: sql.execute("PRAGMA query_only = 1").close())
        await write(archive, [flow(1), flow(2)])
        expected = (HistoryGap(flow(1).time_ns - 1, flow(2).time_ns + 1, NODE1),)
        assert (await archive.query_flows(ALL)).gaps == expected
        await archive.database.transact(lambda sql: sql.execute("PRAGMA query_only = 0").close())
        assert (await archive.query_flows(ALL)).gaps == expected


def test_flow_history_merges_oldest_gaps_when_node_has_too_many() -> None:
    with in_memory(()) as sql:
        for hour in range(NODE_GAPS + 2):
            add_gaps(sql, [HistoryGap(hour * HOUR, hour * HOUR + 1, NODE1)])
        gaps = read_gaps(sql, (), 0, NOW)
    assert (len(gaps), gaps[0]) == (NODE_GAPS, HistoryGap(0, 2 * HOUR + 1, NODE1))


@pytest.mark.parametrize(("is_first", "sequence", "whole"), [(True, 1, (NODE1,)), (True, 2, ()), (False, 1, ())])
async def test_flow_history_reports_node_as_complete_until_its_first_flow_expires(
    tmp_path: Path, is_first: bool, sequence: int, whole: tuple[str, ...]
) -> None:
    position = StreamPosition(AgentRun(NOW, is_first), NOW, 0, 9000, 0, NOW, (0, 0, 0))
    async with opened(tmp_path, clock=(clock := Clock())) as archive:
        archive.offer(replace(batch([flow(sequence), flow(9000)]), position=position))
        assert (await archive.query_flows(ALL)).whole_nodes == whole
        clock.now_ns += HOUR + SECOND
        assert (await archive.query_flows(ALL)).whole_nodes == ()


async def test_restarted_flow_archive_backfills_downtime_without_duplicates(tmp_path: Path) -> None:
    async with opened(tmp_path, clock=(clock := Clock())) as archive:
        await write(archive, [flow(1), flow(1000)])
    clock.now_ns += 301 * SECOND
    async with opened(tmp_path, clock=clock) as archive:
        assert await archive.replay_seconds() == 360
        await write(archive, [flow(1), flow(2), flow(1000), flow(1001)])
        assert (await kept(archive), archive.counters.invalid) == ([1, 2, 1000, 1001], 0)
