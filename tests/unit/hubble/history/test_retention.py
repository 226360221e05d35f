"""Retention of the flow archive: age and size limits, floods of flows, and clock jumps."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig
from services.hubble.config import Config
from services.hubble.history.database import scalar
from services.hubble.history.flows.backlog import Backlog, FlowCounters
from tests.unit.hubble.history.archives import ALL, HOUR, NOW, Clock, batch, bulky, flow, kept, opened, write


async def test_flow_archive_deletes_expired_flows_with_their_orphaned_data(tmp_path: Path) -> None:
    async with opened(tmp_path, clock=(clock := Clock())) as archive:
        await write(archive, [*bulky(range(9)), flow(9, source="10.0.0.2")])  # the last one to itself
        clock.now_ns = flow(7).time_ns + HOUR
        assert flow(6).time_ns < (await archive.query_flows(ALL)).since_ns <= flow(7).time_ns
        assert await kept(archive) == [7, 8, 9]
        clock.now_ns += HOUR
        await archive.flush()
        left = "SELECT (SELECT count() FROM terms) + (SELECT count() FROM nodes)"
        assert await archive.database.read(lambda sql: scalar(sql, left)) == 0
        assert archive.counters == FlowCounters(written=10, removed=10)


async def test_node_flooding_flow_archive_evicts_only_its_own_oldest_flows(tmp_path: Path) -> None:
    async with opened(tmp_path, mebibytes=1) as archive:
        await write(archive, [flow(0, node="quiet")])
        for first in range(1, 1000, 25):
            await write(archive, bulky(range(first, first + 25)))
        quiet, *rest = await kept(archive)
        assert (quiet, rest) == (0, [*range(rest[0], 1001)])
        assert len(rest) > 200, "no more goes than must"
        assert flow(rest[0] - 1).time_ns < (await archive.query_flows(ALL)).since_ns <= flow(rest[0]).time_ns
        assert (
            await archive.query_flows(replace(ALL, wanted=ObserveFlows(nodes=(NodeName("quiet"),))))
        ).since_ns == NOW
    assert (tmp_path / "flows-v2.sqlite").stat().st_size <= 1 << 20


async def test_flow_archive_stays_within_size_limit_for_flood_with_decreasing_timestamps(tmp_path: Path) -> None:
    async with opened(tmp_path, mebibytes=1) as archive:
        for first in range(1500, 0, -250):
            await write(archive, bulky(range(first, first + 250)))
        assert archive.database.used_bytes <= 1 << 20


@pytest.mark.parametrize(
    "fields",
    [
        {"time_ns": NOW + 2 * HOUR},
        {"time_ns": 2**64},
        {"time_ns": -1},
        {"source": "nowhere"},
        {"source_port": 2**63},
        {"policy": "x" * 40_000},
    ],
)
async def test_flow_archive_stores_valid_flows_despite_an_invalid_one(tmp_path: Path, fields: dict[str, Any]) -> None:
    async with opened(tmp_path) as archive:
        await write(archive, [flow(1), flow(2, **fields), flow(3)])
        assert await kept(archive) == [1, 3]
        assert archive.counters == FlowCounters(written=2, invalid=1)


def test_flooding_node_cannot_fill_flow_archive_write_backlog() -> None:
    backlog = Backlog(HOUR, counters := FlowCounters(), limit_bytes=20_000)
    for _ in range(2):
        backlog.offer(batch(bulky(range(100))), NOW)
        backlog.offer(batch(bulky([100], node="quiet")), NOW)
        assert [each.sequence for _, each in backlog.take()] == [*range(10), 100]
    assert counters.dropped == 180


def test_flow_archive_counts_flows_lost_in_transit() -> None:
    backlog = Backlog(HOUR, counters := FlowCounters())
    backlog.offer(replace(batch([]), lost=1, limited=2, skipped=4, is_refused=True), NOW)
    assert counters == FlowCounters(missed=7, refusals=1)


@pytest.mark.parametrize(("flag", "value"), [("hours", "0"), ("hours", "inf"), ("rate", "-1"), ("barred", "nowhere")])
def test_invalid_flow_history_setting_is_named_in_error(flag: str, value: str) -> None:
    with pytest.raises(BadConfig, match=f"'history.{flag}' = '{value}'"):
        load(Config, [f"--history-{flag}={value}"], {})


async def test_flow_archive_counts_deduplicated_data_against_node_quota_after_eviction(tmp_path: Path) -> None:
    async with opened(tmp_path, mebibytes=1) as archive:
        await write(archive, [flow(number, node="quiet") for number in range(1000)])
        for first in range(1000, 1600, 100):
            early = bulky(range(first, first + 100))
            await write(archive, [*early, *(replace(each, time_ns=each.time_ns + HOUR // 2) for each in early)])
        assert (await kept(archive))[:1000] == [*range(1000)]


async def test_flow_archive_stays_within_size_limit_when_nodes_share_deduplicated_data(tmp_path: Path) -> None:
    async with opened(tmp_path, mebibytes=1) as archive:
        await write(archive, [*bulky(range(800)), *bulky(range(800), node="other")])
        assert archive.database.used_bytes <= 1 << 20


async def test_flow_archive_caps_flows_with_same_node_and_timestamp(tmp_path: Path) -> None:
    async with opened(tmp_path) as archive:
        for sequence in (1, 2):
            await write(archive, [flow(1, sequence=sequence), flow(5, sequence=sequence)] * 200)
        await write(archive, [flow(1, node="other")])
        assert archive.counters == FlowCounters(written=513, invalid=288)
        assert len(await kept(archive)) == 513


async def test_flow_archive_search_does_not_interleave_with_write(tmp_path: Path) -> None:
    async with opened(tmp_path, clock=(clock := Clock())) as archive:
        await write(archive, map(flow, range(4100)))
        clock.now_ns += 2 * HOUR
        _, page = await asyncio.gather(archive.flush(), archive.query_flows(replace(ALL, before=1, last=1)))
        assert page.flows == ()
