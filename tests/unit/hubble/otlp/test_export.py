"""Tests the OTLP flow export with a collector that works, rejects requests, hangs or is down."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import astuple
from typing import Any

import pytest
from msgspec.structs import replace
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsPartialSuccess, ExportLogsServiceResponse

from cilia.contracts.flow_events import Flow, FlowBatch
from cilia.flows.observation import encode_batch
from cilia.flows.relay import live
from cilia.runtime.diagnostics.metrics import Metrics
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until
from services.hubble.otlp import export
from services.hubble.otlp.config import OtlpConfig
from tests.fakes.clock import end
from tests.fakes.collector import Collector
from tests.unit.hubble.otlp.test_records import DROP


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[Collector]:
    monkeypatch.setattr(export, "BATCH_WAIT_SECONDS", 0.02)
    monkeypatch.setattr(export, "RETRY_SECONDS", 0.001)
    with Collector() as opened:
        yield opened


class Line:
    """An export, and the node that sends to it."""

    def __init__(self, config: OtlpConfig) -> None:
        self.export = export.FlowExport(config, "local", Metrics())
        self.backlog = live.Backlog()
        self.sent = 0

    def send(self, *flows: Flow) -> None:
        self.backlog.put(DROP.node, encode_batch(FlowBatch(DROP.node, flows)))
        self.sent += len(flows)

    async def fates(self) -> tuple[int, ...]:
        """Return how many flows were exported, failed and lost, once each has its fate."""
        await wait_until(lambda: sum(astuple(self.export.counters)[:3]) == self.sent)
        return astuple(self.export.counters)[:3]


@asynccontextmanager
async def exporting(url: str, timeout_seconds: float = 60, **settings: Any) -> AsyncIterator[Line]:
    line = Line(OtlpConfig(endpoint=url, timeout_seconds=timeout_seconds, **settings))
    draining = asyncio.create_task(line.export.drain(line.backlog))
    try:
        yield line
    finally:
        await end(draining)


async def test_otlp_export_sends_flows_in_order_in_requests_of_bounded_size(collector: Collector) -> None:
    async with exporting(collector.url + "/", authorization="Bearer x") as line:
        line.send(*(replace(DROP, time_ns=each) for each in range(600)))
        assert await line.fates() == (600, 0, 0)
    assert [record.time_unix_nano for record in collector.logs] == [*range(600)]
    assert [request["Authorization"] for request in collector.requests] == ["Bearer x"] * 3


@pytest.mark.parametrize(("statuses", "requests", "taken"), [([503, 429], 3, 1), ([400], 1, 0), ([503] * 9, 5, 0)])
async def test_export_retries_only_retryable_otlp_errors(
    collector: Collector, statuses: list[int], requests: int, taken: int
) -> None:
    collector.answers.extend((status, b"") for status in statuses)
    async with exporting(collector.url) as line:
        line.send(DROP)
        assert await line.fates() == (taken, 1 - taken, 0)
    assert (len(collector.requests), len(collector.logs)) == (requests, taken)


@pytest.mark.parametrize(("rejected", "taken"), [(1, 2), (99, 0), (-5, 3)])
async def test_flows_rejected_by_otlp_collector_count_as_failed(
    collector: Collector, rejected: int, taken: int
) -> None:
    answer = ExportLogsServiceResponse(partial_success=ExportLogsPartialSuccess(rejected_log_records=rejected))
    collector.answers.append((200, answer.SerializeToString()))
    async with exporting(collector.url) as line:
        line.send(DROP, DROP, DROP)
        assert await line.fates() == (taken, 3 - taken, 0)


async def test_otlp_export_survives_malformed_flow_or_collector_response(collector: Collector) -> None:
    collector.answers.append((200, b"<html>"))
    async with exporting(collector.url) as line:
        line.send(replace(DROP, source_port=1 << 63), replace(DROP, source_labels=("",) * 10_000), DROP)
        assert await line.fates() == (1, 2, 0)


async def test_oldest_flows_are_dropped_and_counted_when_otlp_collector_hangs(
    collector: Collector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live, "BACKLOG_BYTES", 4096)
    collector.awake.clear()
    async with exporting(collector.url) as line:
        line.send(DROP)
        await wait_until(lambda: collector.requests)
        for each in range(1000):
            line.send(replace(DROP, time_ns=each))
            await asyncio.sleep(0)
        assert len(collector.requests) == 1
        collector.awake.set()
        exported, failed, lost = await line.fates()
    assert (exported, failed, lost > 950) == (len(collector.logs), 0, True)
    assert collector.logs[-1].time_unix_nano == 999


@pytest.mark.parametrize("is_away", [False, True])
async def test_unresponsive_otlp_collector_times_out_and_is_logged_once(
    collector: Collector, caplog: pytest.LogCaptureFixture, is_away: bool
) -> None:
    collector.awake.clear()
    url, seconds = (f"http://127.0.0.1:{free_port()}", 60) if is_away else (collector.url, 0.03)
    async with exporting(url, seconds) as line:
        line.send(DROP)
        assert await line.fates() == (0, 1, 0)
    assert caplog.text.count("failed to export flows") == 1


async def test_otlp_exporter_does_not_subscribe_to_flows_without_collector() -> None:
    running = asyncio.create_task(Line(OtlpConfig()).export.run(None))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    assert not running.done()
    await end(running)


async def test_otlp_exporter_counts_agent_that_refuses_to_stream_flows(collector: Collector) -> None:
    async with exporting(collector.url) as line:
        line.backlog.put(DROP.node, encode_batch(FlowBatch(DROP.node, (), is_refused=True)))
        await wait_until(lambda: line.export.counters.refusals == 1)
    assert collector.requests == []


async def test_accepted_otlp_export_is_not_retried_after_truncated_response() -> None:
    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(int(head.partition(b"Content-Length:")[2].split()[0]))
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")

    server = await asyncio.start_server(take, "127.0.0.1", 0)
    async with server, exporting(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as line:
        line.send(DROP)
        assert await line.fates() == (1, 0, 0)
