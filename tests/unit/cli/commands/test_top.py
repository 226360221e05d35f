"""Tests how ``cilia top`` and ``observe --type record`` compute and display traffic rates and
records.
"""

import asyncio
import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cilia.cli.commands.screen.terminal import Terminal, clear_screen
from cilia.cli.commands.top import TrafficFrame, TrafficRate, lay_out_frame, rates_of
from cilia.client.formatting import format_volume
from cilia.contracts.flow_events import FlowBatch, ObserveFlows, Totals
from cilia.flows.observation import encode_batch
from cilia.flows.relay.live import Backlog, in_background
from cilia.flows.selection import Selection
from cilia.flows.traffic import Traffic
from tests.fakes.clock import now
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import NODE1, NODE2, NODES
from tests.unit.cli.commands.test_monitor import SUBJECT
from tests.unit.flows.test_traffic import ARRIVED, LEFT, dropped, record

PAIRS = {
    ("shop/web", "shop/db"): Traffic(2, 0, 4000),
    ("world", "shop/web"): Traffic(0, 8, 0),
    ("mail/smtp", "mail/smtp"): Traffic(6, 0, 20),
}


@pytest.mark.parametrize(
    ("by", "order", "rows"),
    [
        ("workload", "bytes", [("shop/web", 2000), ("shop/db", 2000), ("mail/smtp", 10), ("world", 0)]),
        ("namespace", "flows", [("mail", 10), ("shop", 2000), ("(world)", 0)]),
        ("pair", "drops", [("world", 0), ("mail/smtp", 10), ("shop/web", 2000)]),
        ("pair", "name", [("mail/smtp", 10), ("shop/web", 2000), ("world", 0)]),
    ],
)
def test_cilia_top_counts_traffic_for_both_endpoints_but_once_in_total(by: str, order: str, rows: list[object]) -> None:
    total, rates = rates_of(PAIRS, 2, by=by, order=order)
    assert total == TrafficRate("", "", 4, 4, 2010)
    assert [(rate.name, rate.bytes) for rate in rates] == rows


@pytest.mark.parametrize("size", [(20, 6), (80, 24), (200, 50)])
def test_cilia_top_output_fits_screen_and_reports_omitted_rows(size: tuple[int, int]) -> None:
    pairs = {(f"shop/{'long' * 60}{number}", "shop/db"): Traffic(1, 1, 1) for number in range(100)}
    frame = TrafficFrame(1, 1, 7, *rates_of(pairs, 1, by="pair", order="name"))
    summary, heading, rest = lay_out_frame(frame, "pair", size)
    assert (max(map(len, (summary, heading, *rest))), len(rest) + 3) == size
    assert rest[-2] == f"and {100 - len(rest[:-2])} more"
    assert size[0] < 80 or rest[0].split()[1:] == ["shop/db", "1.0", "1.0", "1", "B"]
    assert len(lay_out_frame(frame, "pair", None)[2]) == 101


def test_cilia_top_byte_counts_have_three_significant_digits() -> None:
    assert [*map(format_volume, (0, 999, 999.6, 1_254_000, 5e12))] == ["0 B", "999 B", "1 kB", "1.25 MB", "5 TB"]


@pytest.mark.parametrize(("term", "written"), [("xterm", b"\x1b[H\x1b[J"), ("dumb", b"")])
def test_cilia_top_clears_screen_only_on_capable_terminal(
    monkeypatch: pytest.MonkeyPatch, term: str, written: bytes
) -> None:
    monkeypatch.setenv("TERM", term)
    with Terminal(screen := io.BytesIO()) as terminal:
        assert (clear_screen(terminal), screen.getvalue()) == (bool(written), written)


@pytest.fixture
def busy(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """A cluster, in fake time, whose nodes tell the same each second, more or less late."""

    async def tell(backlog: Backlog, wanted: ObserveFlows) -> None:
        left, arrived = replace(LEFT, node=NODE1), replace(ARRIVED, node=NODE2)
        for second in range(1, 100):
            await asyncio.sleep(second + second % 3 * 0.3 - now())
            for flows in ((left, record(left, 1500)), (arrived, record(arrived, 1500), dropped(arrived))):
                chosen = tuple(Selection(wanted).select(flows))
                batch = FlowBatch(flows[0].node, chosen, skipped=4 * (second == 2), is_refused=second == 20)
                backlog.put(batch.node, encode_batch(batch))

    @asynccontextmanager
    async def observe(_: object, wanted: ObserveFlows) -> AsyncIterator[Backlog]:
        assert wanted.records_seconds == 1
        async with in_background(tell(backlog := Backlog(), wanted)):
            yield backlog

    cluster.tables["nodes"] = NODES
    monkeypatch.setattr("cilia.cli.commands.top.observe", observe)
    monkeypatch.setattr("cilia.cli.commands.top.time", SimpleNamespace(time=now, monotonic=now, time_ns=lambda: 0))
    return cluster


def test_cilia_top_shows_steady_rates_and_warns_of_lost_events(busy: FakeCluster) -> None:
    frame = (
        "-  1.0 flows/s  1.0 drops/s  1.5 kB/s\n"
        "WORKLOAD   FLOWS/S   DROPS/S   BYTES/S\n"
        "shop/db        1.0       1.0    1.5 kB\n"
        "shop/web       1.0       1.0    1.5 kB\n"
    )
    assert (
        busy.run("top", "--count", "5").out
        == f"{frame}warning: rates are understated, 8 events missed\n\n" + f"{frame}\n" * 4
    )


@pytest.mark.parametrize("side", [("--node", "node1"), ("--traffic-direction", "egress")])
def test_cilia_top_filtered_to_one_side_of_connection_shows_outgoing_traffic(
    busy: FakeCluster, side: tuple[str, str]
) -> None:
    rows = busy.run("top", "--count", "1", "--by", "pair", "-o", "json", *side).json["rows"]
    assert rows == [{"name": "shop/web", "peer": "shop/db", "flows": 1, "drops": 0, "bytes": 1500}]


def test_cilia_top_distinguishes_no_traffic_from_busy_nodes_and_nats_outage(busy: FakeCluster) -> None:
    run = busy.run("top", "--count", "1", "--port", "1")
    assert ("no traffic" in run.out, "bus" in run.err) == (True, False)
    assert (
        "node1, node2: too many clients are already watching" in busy.run("top", "--count", "1", "--interval", "30").err
    )
    busy.connected = False
    assert "lost the connection to the bus" in busy.run("top", "--count", "1").err


@pytest.mark.parametrize("form", ["compact", "table", "wide", "json", "yaml"])
def test_observe_prints_connection_records_when_type_flag_is_record(cluster: FakeCluster, form: str) -> None:
    ended = replace(record(ARRIVED, 66), node=NODE1, totals=Totals(6, 1404, 4, 272, 304, has_ended=True))
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (ended,))]
    out = cluster.run("observe", "--type", "drop,Record", "--count", "1", "-o", form).out
    assert ("reply_bytes" if form in ("json", "yaml") else "ENDED after 0.304s: 6+4 packets, 1404+272 bytes") in out
    assert cluster.observed[0].records_seconds == 1


def test_observe_rejects_connection_record_type_with_jsonpb_output(cluster: FakeCluster) -> None:
    run = cluster.run("observe", "-o", "jsonpb", "--type", "record")
    assert (run.code, run.err.startswith("cilia: --type record: ")) == (2, True)
