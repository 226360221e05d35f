"""Measures searches in the hubble component's flow history, with a million flows from one day.

Few flows match, so each search covers the entire history. In the generated data, 600 pods on 20
nodes connect to 20 other pods each and to 2,000 external addresses, with ephemeral ports and
replies. Each search reopens the file, which may be in the page cache.
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.structs import replace

from bench.report import Figure, report, summarize
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import (
    Flow,
    FlowBatch,
    FlowFilter,
    FlowKind,
    FlowVerdict,
    ObserveFlows,
    PeerFilter,
    RecallFlows,
)
from cilia.contracts.ids import NodeName
from services.hubble.history.config import HistoryConfig
from services.hubble.history.flows.archive import FlowArchive
from services.hubble.history.flows.rows import Peer, between

MILLION: Final = 1_000_000
DAY_NS: Final = 86_400 * 10**9
PODS: Final = 600
RARE_EVERY: Final = 5000
"""One connection in this many matches the queries. Each connection has five flows."""
RETENTION: Final = HistoryConfig().retention(1024)
QUERIES: Final = {
    "pod": FlowFilter(either=PeerFilter(pods=("team0/app200-*",))),
    "label": FlowFilter(either=PeerFilter(labels=("app=app200",))),
    "port": FlowFilter(either=PeerFilter(ports=(22,))),
    "verdict": FlowFilter(verdicts=(FlowVerdict.AUDIT,)),
}


def _pod(number: int) -> Peer:
    app, namespace = f"app{number // 3}", f"team{number // 3 % 10}"
    labels = (f"k8s:app={app}", f"k8s:io.kubernetes.pod.namespace={namespace}", "k8s:tier=backend", "k8s:version=1.4")
    return Peer(f"10.0.{number % 20}.{number // 20}", 1000 + number // 3, f"{namespace}/{app}-{number}", labels)


def _flows(total: int) -> Iterator[Flow]:
    random, pods, began_ns = Random(1), [*map(_pod, range(PODS + 1))], time.time_ns() - DAY_NS
    world = [Peer(f"198.18.{n >> 8}.{n & 255}", 9, "", ("reserved:world",)) for n in range(2000)]
    sequences = count(1)
    for connection in range(total // 5):
        is_rare = connection % RARE_EVERY == 0
        client = PODS if is_rare else random.randrange(PODS)
        peer = random.choice(world) if random.random() < 0.1 else pods[(client * 7 + random.randrange(20)) % PODS]
        ports = (random.randrange(32768, 61000), 22 if is_rare else random.choice((80, 443, 5432, 8080)))
        verdict = FlowVerdict.AUDIT if is_rare else FlowVerdict.FORWARDED
        trace = Flow(0, NodeName(f"node{client % 20}"), FlowKind.TRACE, verdict, "tcp", "", "", interface=client)
        first = replace(trace, kind=FlowKind.VERDICT, direction=Direction.EGRESS, policy=f"NetworkPolicy/{client // 3}")
        for flow, flags, way in ((first, 2, 1), (trace, 18, -1), (trace, 24, 1), (trace, 17, 1), (trace, 17, -1)):
            yield replace(
                between(flow, *(pods[client], peer)[::way]),
                sequence=(sequence := next(sequences)),
                time_ns=began_ns + sequence * DAY_NS // total,
                source_port=ports[way < 0],
                destination_port=ports[way > 0],
                is_reply=way < 0,
                tcp_flags=flags,
                bytes=random.randrange(66, 1500),
            )


async def _fill(directory: Path, total: int) -> list[Figure]:
    archive, flows, seconds = FlowArchive(directory, RETENTION), _flows(total), 0.0
    while some := tuple(islice(flows, 10_000)):
        began = time.process_time()
        archive.offer(FlowBatch(some[0].node, some))
        await archive.flush()
        seconds += time.process_time() - began
    await archive.close()
    assert archive.counters.written == total, archive.counters
    return [
        summarize("flows.history.cpu_per_flow.us", "us", [seconds / total * 1e6]),
        summarize("flows.history.per_flow.bytes", "bytes", [archive.database.used_bytes / total]),
    ]


async def _search(directory: Path, wanted: FlowFilter, total: int) -> float:
    began, archive = time.perf_counter(), FlowArchive(directory, RETENTION)
    request = RecallFlows(ObserveFlows((wanted,)), total)
    pages = [await archive.query_flows(request)]
    while pages[-1].next:
        pages.append(await archive.query_flows(replace(request, before=pages[-1].next)))
    seconds = time.perf_counter() - began
    await archive.close()
    assert sum(len(page.flows) for page in pages) == total // RARE_EVERY
    return seconds


def measure(quick: bool) -> Iterator[Figure]:
    """Yield the time of each search, and that of the slowest; if quick, of a tenth of the flows."""
    total, name = (MILLION // 10, "flows.history.query_1e5") if quick else (MILLION, "flows.history.query_1e6")
    with TemporaryDirectory(prefix="cilia-history-") as directory:
        yield from asyncio.run(_fill(Path(directory), total))
        samples = {
            by: [asyncio.run(_search(Path(directory), wanted, total)) for _ in range(3)]
            for by, wanted in QUERIES.items()
        }
    yield from (summarize(f"{name}.by_{by}.s", "s", seconds) for by, seconds in samples.items())
    yield summarize(f"{name}.s", "s", max(samples.values(), key=median))


if __name__ == "__main__":
    report(measure("--quick" in sys.argv))
