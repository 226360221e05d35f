"""Measures the loadbalancer component and an agent in a cluster with many Services.

The results are latency, memory, idle CPU use and restart time.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final, NamedTuple

from bench.report import Figure, summarize
from bench.services import programming
from bench.services.population import Numbered, numbered
from cilia.abi import maps
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.procfs import cpu_seconds, resident_bytes
from cilia.client.session import Session
from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.services import AGENT_IDS
from cilia.kernel.datapath.maps import Map
from laboratory.balancing.control import Services, text_of
from laboratory.balancing.manifests import NAMESPACE
from laboratory.wait import PATIENCE_SECONDS, block_until

BACKENDS: Final = 5
AT_ONCE: Final = 1000
"""Services of one change."""
CHANGES: Final = 40
PAUSE_SECONDS: Final = 0.05
PROCESSES: Final = {"agent": "agent/node1", "loadbalancer": "service/loadbalancer-1"}


class Timing(NamedTuple):
    """Milliseconds of one change."""

    answered: float
    """Time from the request until its answer, which comes once etcd has it."""
    in_force: float
    """Time from its acceptance until the slowest node's kernel has it."""
    acknowledged: float
    """Time from the request until the caller receives the nodes' acknowledgement."""
    storing: float
    """Part of ``in_force`` until etcd had it."""


def measure_scale(count: int, idle_seconds: float) -> Iterator[Figure]:
    """Measure one node with ``count`` services."""
    with ExitStack() as stack:
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=1)
        stack.callback(cluster.down)
        yield from _memory(cluster, "empty.")
        first = numbered(range(programming.SERVICES), programming.BACKENDS)
        yield summarize(f"{programming.NAME}.acknowledged.s", "s", [apply(cluster, first).acknowledged / 1e3])
        Services(cluster).delete(*(f"Service/{NAMESPACE}/{each.name}" for each in first))
        yield summarize(f"services.apply_{count}x{BACKENDS}.s", "s", [fill(cluster, numbered(range(count), BACKENDS))])
        yield from _idleness(cluster, idle_seconds)
        yield from _changes(cluster, count)
        yield from _memory(cluster)
        yield from _starts(cluster, count)


def fill(cluster: LocalCluster, services: Sequence[Numbered]) -> float:
    """Apply Services in batches; return the total seconds until they were programmed."""
    parts = (services[first : first + AT_ONCE] for first in range(0, len(services), AT_ONCE))
    return sum(apply(cluster, part).acknowledged for part in parts) / 1e3


def apply(cluster: LocalCluster, services: Sequence[Numbered]) -> Timing:
    """Apply Services in one request, and wait until all nodes have programmed them."""
    request = ApplyServices(text_of(*(each.manifest() for each in services)))

    async def timed(session: Session) -> Timing:
        began = time.perf_counter()
        changed = await session.request("loadbalancer", "apply", request, ServicesChanged, timeout=PATIENCE_SECONDS)
        answered = time.perf_counter()
        wait = WaitRealised(changed.revision, PATIENCE_SECONDS / 2)
        realised = await session.request("loadbalancer", "wait", wait, Realised, timeout=PATIENCE_SECONDS)
        assert realised.complete, realised
        in_force = max(node.milliseconds for node in realised.nodes)
        acknowledged = (time.perf_counter() - began) * 1e3
        return Timing((answered - began) * 1e3, in_force, acknowledged, realised.storing_milliseconds)

    return Services(cluster).run(timed)


def _changes(cluster: LocalCluster, count: int) -> Iterator[Figure]:
    """Replace one backend each of some services, one after the other."""
    timings = []
    for each in numbered(range(0, count, count // CHANGES), BACKENDS + 1):
        timings.append(apply(cluster, [each._replace(backends=each.backends[1:])]))
        time.sleep(PAUSE_SECONDS)
    with Map.open_pinned(cluster.layout.pins / "node1", maps.BACKENDS) as backends:
        # The agent deletes replaced backends in its next sweep, up to a second later.
        # Its own health port also has a backend.
        block_until(lambda: sum(key.service not in AGENT_IDS for key in list(backends.keys())) == count * BACKENDS)
    yield summarize("services.endpoint_changed.ms", "ms", [each.in_force for each in timings])
    yield summarize("services.endpoint_changed.storing.ms", "ms", [each.storing for each in timings])
    yield summarize("services.endpoint_changed.stored.ms", "ms", [each.in_force - each.storing for each in timings])
    yield summarize("services.endpoint_changed.answered.ms", "ms", [each.answered for each in timings])
    yield summarize("services.endpoint_changed.acknowledged.ms", "ms", [each.acknowledged for each in timings])


def _memory(cluster: LocalCluster, when: str = "") -> Iterator[Figure]:
    for name, process in PROCESSES.items():
        yield summarize(f"services.{name}.{when}memory.mb", "MB", [resident_bytes(cluster.process(process).pid) / 1e6])


def _idleness(cluster: LocalCluster, seconds: float) -> Iterator[Figure]:
    pids = {name: cluster.process(process).pid for name, process in PROCESSES.items()}
    before = {name: cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    for name, pid in pids.items():
        yield summarize(f"services.{name}.idle.percent", "%", [(cpu_seconds(pid) - before[name]) / seconds * 100])


def _starts(cluster: LocalCluster, count: int) -> Iterator[Figure]:
    """Restart each process, and time it until a change of Services in every shard is programmed."""
    for backends, (name, process) in enumerate(PROCESSES.items(), 1):
        began = time.perf_counter()
        cluster.restart(process)
        apply(cluster, numbered(range(count, count + 100), backends))
        yield summarize(f"services.{name}.start.s", "s", [time.perf_counter() - began])
    yield from _memory(cluster, "restarted.")
