"""History as a part of hubble: its loops, calls and metrics."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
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
from cilia.contracts.times import format_rfc3339
from cilia.errors import Refused, Unavailable
from cilia.lifecycle import Loop
from cilia.metrics import Metrics
from cilia.policy.engine.options import Options
from cilia.relay.live import follow_batches
from services.hubble.history.config import HistoryConfig
from services.hubble.history.flows.archive import FlowArchive
from services.hubble.history.timeline.reading import read_timeline
from services.hubble.history.timeline.recorder import TimelineRecorder
from services.hubble.history.timeline.requests import TimelineRequests


class History(NamedTuple):
    """Work of history; none where it is off."""

    loops: Mapping[str, Loop]
    calls: Calls


@asynccontextmanager
async def open_history(bus: Bus, config: HistoryConfig, metrics: Metrics) -> AsyncIterator[History]:
    """Keep history for the block; at its end the flows that wait are written."""
    if not config.directory:
        yield History({}, {})
        return
    directory = Path(config.directory)
    archive = FlowArchive(directory, config.retention(config.flows_mebibytes))
    recorder = TimelineRecorder(bus, directory, config.retention(config.timeline_mebibytes))
    options = Options(barred=frozenset(map(ip_network, config.barred)))
    wanted = ObserveFlows(rate=config.rate, records_seconds=config.records_seconds)
    _measure(metrics, archive, recorder)
    try:
        yield History(
            {"archive-feed": partial(_feed, bus, wanted, archive), "archive-write": archive.run, **recorder.loops},
            {
                "flows": (RecallFlows, partial(_recall, archive, recorder)),
                **TimelineRequests(recorder.database, recorder.reach, options).calls,
            },
        )
    finally:
        await asyncio.gather(archive.close(), recorder.database.close())


async def _feed(bus: Bus, wanted: ObserveFlows, archive: FlowArchive) -> None:
    await bus.wait_connected()
    async with aclosing(follow_batches(bus, wanted)) as batches:
        async for batch in batches:
            archive.offer(batch)


async def _recall(archive: FlowArchive, recorder: TimelineRecorder, request: RecallFlows) -> RecalledFlows:
    """Return a page of flows; the first says when the timeline has hubble to have been away."""
    page = await archive.recall(request)
    if request.before:
        return page
    with suppress(Refused, Unavailable):  # the other file's trouble
        spans = (await recorder.database.read(read_timeline)).spans
        gaps = [(one.until_ns, other.since_ns) for one, other in pairwise(spans)]
        if gaps := [
            (since, until) for since, until in gaps if request.since_ns < until and since <= (request.until_ns or since)
        ]:
            since, until = map(format_rfc3339, gaps[-1])
            others = f", and in {len(gaps) - 1} earlier gaps" if gaps[1:] else ""
            return replace(page, caveat=f"hubble may have missed flows from {since} to {until}{others}")
    return page


def _measure(metrics: Metrics, archive: FlowArchive, recorder: TimelineRecorder) -> None:
    metrics.count("history_flows", archive.counters)
    for name, database in (("flows", archive.database), ("timeline", recorder.database)):
        metrics.count("history", database.counters, file=name)
        metrics.gauge(
            "history_bytes", "bytes of a file that are in use", partial(getattr, database, "used_bytes"), file=name
        )
    text = "time since the end of the timeline"
    metrics.gauge("history_lag_seconds", text, lambda: (time.time_ns() - recorder.written_ns) / 1e9)
