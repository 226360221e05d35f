"""Plugs the flow and policy history into the hubble component: tasks, handlers and metrics."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from ipaddress import ip_network
from pathlib import Path
from sqlite3 import Connection
from typing import NamedTuple

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.flow_events import HUBBLE_FLOWS, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.timeline import Coverage, Span
from cilia.flows.relay.recovery import observe_with_recovery
from cilia.model.policy.engine.options import Options
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.hubble.history.config import HistoryConfig
from services.hubble.history.database import FOREVER, Database
from services.hubble.history.flows.archive import FlowArchive
from services.hubble.history.flows.pages import with_downtime
from services.hubble.history.flows.search import read_start_time
from services.hubble.history.replicas import Replicas
from services.hubble.history.timeline.journal import SILENCE_NS
from services.hubble.history.timeline.reading import read_spans
from services.hubble.history.timeline.recorder import TimelineRecorder
from services.hubble.history.timeline.requests import TimelineRequests


class History(NamedTuple):
    """The history's loops, request handlers and files. All are empty if the history is off."""

    loops: Mapping[str, Loop]
    calls: Calls
    databases: tuple[Database, ...] = ()


@asynccontextmanager
async def open_history(bus: Bus, config: HistoryConfig, metrics: Metrics, *, cluster: str) -> AsyncIterator[History]:
    """Open the history's databases for the block. Queued flows are written when it ends."""
    if not config.directory:
        yield History({}, {})
        return
    directory = Path(config.directory)
    archive = FlowArchive(directory, config.retention(config.flows_mebibytes))
    recorder = TimelineRecorder(bus, directory, config.retention(config.timeline_mebibytes))
    options = Options(barred=frozenset(map(ip_network, config.barred)), cluster=cluster)
    wanted = ObserveFlows(rate=config.rate, records_seconds=config.records_seconds).with_layer7()
    _register_metrics(metrics, archive, recorder)
    own: Calls = {
        **HUBBLE_FLOWS.handled_by(partial(_query_flows, archive, recorder)),
        **TimelineRequests(recorder.database, recorder.wait_written, options).calls,
    }
    replicas = Replicas(bus, own, partial(_read_coverage, archive, recorder))
    loops: dict[str, Loop] = {"archive-feed": partial(_store_flows, bus, wanted, archive), "archive-write": archive.run}
    try:
        yield History(
            {**loops, **recorder.loops, **replicas.loops}, replicas.calls, (archive.database, recorder.database)
        )
    finally:
        await asyncio.gather(archive.close(), recorder.database.close())


async def _store_flows(bus: Bus, wanted: ObserveFlows, archive: FlowArchive) -> None:
    await bus.wait_connected()
    async with observe_with_recovery(bus, wanted, await archive.replay_seconds()) as backlog:
        while True:
            if (batch := await backlog.get()) is not None:
                archive.offer(batch)
                await archive.flush_if_filling()


def _read_uptime(recorder: TimelineRecorder, sql: Connection) -> tuple[Span, ...]:
    """Return the periods in which this replica was recording. The current period never ends."""
    spans = read_spans(sql)
    if spans and recorder.has_written and abs(time.time_ns() - recorder.deferred_ns - spans[-1].until_ns) < SILENCE_NS:
        return (*spans[:-1], Span(spans[-1].since_ns, FOREVER))
    return spans


async def _read_coverage(archive: FlowArchive, recorder: TimelineRecorder, replica: str) -> Coverage:
    spans = await recorder.database.transact(partial(_read_uptime, recorder))
    return Coverage(replica, spans, await archive.database.transact(read_start_time))


async def _query_flows(archive: FlowArchive, recorder: TimelineRecorder, request: RecallFlows) -> RecalledFlows:
    page = await archive.query_flows(request)
    with suppress(Unavailable):  # a failure of the timeline must not fail a flow query
        return with_downtime(page, request, await recorder.database.read(partial(_read_uptime, recorder)))
    return with_downtime(page, request, ())


def _register_metrics(metrics: Metrics, archive: FlowArchive, recorder: TimelineRecorder) -> None:
    metrics.count("history_flows", archive.counters)
    for name, database in (("flows", archive.database), ("timeline", recorder.database)):
        metrics.count("history", database.counters, file=name)
        metrics.gauge(
            "history_bytes", "bytes in use in a history database", partial(getattr, database, "used_bytes"), file=name
        )
    text = "time since the history of policies and endpoints was last written"
    metrics.gauge("history_lag_seconds", text, lambda: (time.time_ns() - recorder.written_ns) / 1e9)
