"""Connects the history's loops, request handlers and metrics to the hubble component."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from ipaddress import ip_network
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.calls import Calls
from cilia.contracts.flow_events import ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.timeline import Coverage, Span
from cilia.contracts.times import format_rfc3339
from cilia.errors import Unavailable
from cilia.lifecycle import Loop
from cilia.metrics import Metrics
from cilia.policy.engine.options import Options
from cilia.relay.live import follow_batches
from services.hubble.history.config import HistoryConfig
from services.hubble.history.database import FOREVER
from services.hubble.history.flows.archive import FlowArchive
from services.hubble.history.flows.search import read_beginning
from services.hubble.history.replicas import Replicas
from services.hubble.history.timeline.journal import SILENCE_NS
from services.hubble.history.timeline.reading import read_spans
from services.hubble.history.timeline.recorder import TimelineRecorder
from services.hubble.history.timeline.requests import TimelineRequests


class History(NamedTuple):
    """Work of history; none where it is off."""

    loops: Mapping[str, Loop]
    calls: Calls


@asynccontextmanager
async def open_history(bus: Bus, config: HistoryConfig, metrics: Metrics, *, cluster: str) -> AsyncIterator[History]:
    """Keep history for the block; at its end the flows that wait are written."""
    if not config.directory:
        yield History({}, {})
        return
    directory = Path(config.directory)
    archive = FlowArchive(directory, config.retention(config.flows_mebibytes))
    recorder = TimelineRecorder(bus, directory, config.retention(config.timeline_mebibytes))
    options = Options(barred=frozenset(map(ip_network, config.barred)), cluster=cluster)
    wanted = ObserveFlows(rate=config.rate, records_seconds=config.records_seconds).with_dns()
    _measure(metrics, archive, recorder)
    own: Calls = {
        "flows": (RecallFlows, partial(_recall, archive, recorder)),
        **TimelineRequests(recorder.database, recorder.reach, options).calls,
    }
    replicas = Replicas(bus, own, partial(_survey, archive, recorder))
    loops: dict[str, Loop] = {"archive-feed": partial(_feed, bus, wanted, archive), "archive-write": archive.run}
    try:
        yield History({**loops, **recorder.loops, **replicas.loops}, replicas.calls)
    finally:
        await asyncio.gather(archive.close(), recorder.database.close())


async def _feed(bus: Bus, wanted: ObserveFlows, archive: FlowArchive) -> None:
    await bus.wait_connected()
    async with aclosing(follow_batches(bus, wanted)) as batches:
        async for batch in batches:
            archive.offer(batch)


async def _survey(archive: FlowArchive, recorder: TimelineRecorder, replica: str) -> Coverage:
    spans = await recorder.database.transact(read_spans)
    if spans and abs(time.time_ns() - spans[-1].until_ns) < SILENCE_NS:
        spans = (*spans[:-1], Span(spans[-1].since_ns, FOREVER))
    return Coverage(replica, spans, await archive.database.transact(read_beginning))


async def _recall(archive: FlowArchive, recorder: TimelineRecorder, request: RecallFlows) -> RecalledFlows:
    page = await archive.recall(request)
    with suppress(Unavailable):  # the other file's trouble
        return replace(page, caveat=describe_gaps(await recorder.database.read(read_spans), request, page.next))
    return page


def describe_gaps(spans: Sequence[Span], request: RecallFlows, following: int) -> str:
    """Return the gaps that a page leaves behind, in words: the next may be another replica's."""
    first, last = (request.before, following) if request.oldest_first else (following, request.before)
    first, last = first or request.since_ns, last or request.until_ns or FOREVER
    gaps = [(one.until_ns, other.since_ns) for one, other in pairwise(spans)]
    gaps = [(since, until) for since, until in gaps if first < until and since < last and not since < following < until]
    if not gaps:
        return ""
    since, until = map(format_rfc3339, gaps[-1])
    others = f", and in {len(gaps) - 1} earlier gaps" if gaps[1:] else ""
    return f"hubble may have missed flows from {since} to {until}{others}"


def _measure(metrics: Metrics, archive: FlowArchive, recorder: TimelineRecorder) -> None:
    metrics.count("history_flows", archive.counters)
    for name, database in (("flows", archive.database), ("timeline", recorder.database)):
        metrics.count("history", database.counters, file=name)
        metrics.gauge(
            "history_bytes", "bytes in use in a history database", partial(getattr, database, "used_bytes"), file=name
        )
    text = "time since the timeline was last written"
    metrics.gauge("history_lag_seconds", text, lambda: (time.time_ns() - recorder.written_ns) / 1e9)
