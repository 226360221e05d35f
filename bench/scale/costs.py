"""Measures memory, CPU time and NATS traffic in the scale benchmark."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final

from bench.report import Figure
from bench.scale.churn import Churn, Load
from bench.scale.cluster import Cluster, by_program
from bench.scale.phases import Figures, computed, figure
from bench.scale.population import node_name
from bench.scale.simulated_agents import SimulatedAgents
from cilia.contracts.ipam import UnregisterNode
from cilia.contracts.messages import Revised

LOST_NODES: Final = 8
CARRIED_SHARE: Final = 0.95
"""A rate counts as carried if this share of it was reached."""
READS_PER_SECOND: Final = 40.0


@dataclass(slots=True)
class Usage:
    """The CPU seconds that each process used in an interval."""

    seconds: float = 0.0
    cpu: dict[str, float] = field(default_factory=dict)

    def percent(self) -> dict[str, float]:
        """Return each process's share of a core."""
        return {name: used / self.seconds * 100 for name, used in self.cpu.items()}

    def ms_per_event(self, events: int, quiet: "Usage") -> dict[str, float]:
        """Return each process's CPU time for one event, beyond its usage without events."""
        share = self.seconds / quiet.seconds
        return {name: max(0.0, used - quiet.cpu[name] * share) * 1e3 / events for name, used in self.cpu.items()}


async def memory(cluster: Cluster, moment: str = "", *, only: str = "") -> Figures:
    """Yield the resident memory of each program, and its peak since the process started."""
    texts = {name: _read_status(pid) for name, pid in cluster.pids().items() if name.startswith(only)}
    for label, name in (("VmRSS", "rss"), ("VmHWM", "peak_rss")):
        sizes = {each: int(re.findall(rf"{label}:\s+(\d+)", text)[0]) * 1024 / 1e6 for each, text in texts.items()}
        for each in _per_program(f"{moment}{name}.mb", "MB", sizes):
            yield each


async def servers(cluster: Cluster) -> Figures:
    """Yield the size of etcd's data, and the number of clients that NATS found too slow."""
    yield figure("etcd.mb", "MB", await cluster.monitor.etcd_mb())
    yield figure("nats.slow_consumers", "clients", await cluster.monitor.slow_consumers())


class Costs:
    """Measures CPU time in intervals of ``seconds``. :meth:`quiet` gives the others' baseline."""

    def __init__(self, cluster: Cluster, churn: Churn, seconds: float) -> None:
        self._cluster, self._churn, self._seconds = cluster, churn, seconds
        self._quiet = Usage()

    async def quiet(self) -> Figures:
        """Measure the cluster with heartbeats, but without changes."""
        await asyncio.sleep(self._seconds / 2)
        async with self._usage() as self._quiet:
            await asyncio.sleep(self._seconds / 2)
        for each in _per_program("quiet.cpu_percent", "%", self._quiet.percent()):
            yield each

    async def under_churn(self, moment: str = "", load: Load = Load.WRITES) -> Figures:
        """Measure while pods are replaced at the rate at which each lives for an hour."""
        cluster, churn, wanted = self._cluster, self._churn, self._cluster.workload.churn_per_second
        before, replaced, errors = await cluster.monitor.traffic(), churn.replaced, len(churn.errors)
        only = "agent" if load is Load.AGENTS_SHARE else ""
        async with self._usage(only) as usage, churn.running(wanted, load):
            await asyncio.sleep(self._seconds)
        replaced, failed = churn.replaced - replaced, churn.errors[errors:]
        yield figure(f"{moment}pods_replaced.per_s", "1/s", replaced / usage.seconds, f"wanted: {wanted:.1f}")
        yield figure(f"{moment}pods_failed", "pods", len(failed), "".join(failed[:1]))
        costs = usage.ms_per_event(replaced, self._quiet)
        figures = [
            *_per_program(f"{moment}cpu_percent", "%", usage.percent(), f"at {replaced / usage.seconds:.0f} pods/s"),
            *_per_program(f"{moment}pod_replaced.cpu_ms", "ms", costs),
        ]
        if replaced / usage.seconds < wanted * CARRIED_SHARE:
            shares = {name: self._quiet.percent()[name] + cost * wanted / 10 for name, cost in costs.items()}
            figures += [
                computed(f"{name}.{moment}full_rate.cpu_percent", "%", each, "quiet + CPU time per pod x wanted rate")
                for name, each in by_program(shares).items()
            ]
        if not only:
            figures += self._traffic(before, await cluster.monitor.traffic(), usage.seconds)
        for each in figures:
            yield each

    async def with_reads(self) -> Figures:
        """Measure the cost of a replaced pod whose identity is new on its node, at a lower rate."""
        churn, before = self._churn, self._churn.replaced
        async with self._usage("service/") as usage, churn.running(READS_PER_SECOND, Load.WRITES_AND_READS):
            await asyncio.sleep(self._seconds / 4)
        costs = usage.ms_per_event(churn.replaced - before, self._quiet)
        for each in _per_program("pod_replaced_with_reads.cpu_ms", "ms", costs):
            yield each

    async def node_loss(self, agents: SimulatedAgents) -> Figures:
        """Remove the last nodes with their pods, one at a time."""
        bus, nodes = self._cluster.bus, self._cluster.workload.nodes
        async with self._usage() as usage:
            for number in range(nodes - LOST_NODES, nodes):
                agents.hanging.add(node_name(number))
                request = UnregisterNode(node_name(number), agents.incarnations[number])
                await bus.request(bus.subjects.request("ipam", "unregister"), request, Revised, timeout=30.0)
                await asyncio.sleep(self._seconds / 3 / LOST_NODES)
        costs = usage.ms_per_event(LOST_NODES, self._quiet)
        for each in _per_program("node_loss.cpu_ms", "ms", costs):
            yield each
        programs = by_program(costs | {"bench": 0.0})
        total_ms = median(programs.pop("agent")) * nodes + sum(map(sum, programs.values()))
        yield computed("node_loss.cpu_s", "s", total_ms / 1e3, "an agent's CPU time x nodes + the control plane's")

    def _traffic(
        self, before: dict[tuple[str, int], int], after: dict[tuple[str, int], int], seconds: float
    ) -> Iterator[Figure]:
        rates = [(key[0], (count - before.get(key, 0)) / seconds / 1e3) for key, count in after.items()]
        agents = [rate for name, rate in rates if name.startswith("agent")]
        components = sum(rate for name, rate in rates if not name.startswith(("agent", "bench")))
        yield figure("agent.traffic.kb_per_s", "kB/s", agents)
        yield figure("services.traffic.kb_per_s", "kB/s", components)
        total = median(agents) * self._cluster.workload.nodes + components
        yield computed("nats.mb_per_s", "MB/s", total / 1e3, "an agent's traffic x nodes + the components'")

    @asynccontextmanager
    async def _usage(self, only: str = "") -> AsyncIterator[Usage]:
        usage, began, before = Usage(), time.monotonic(), self._cluster.cpu()
        yield usage
        usage.seconds = time.monotonic() - began
        usage.cpu = {name: used - before[name] for name, used in self._cluster.cpu().items() if name.startswith(only)}


def _per_program(name: str, unit: str, values: dict[str, float], note: str = "") -> Iterator[Figure]:
    return (figure(f"{program}.{name}", unit, samples, note) for program, samples in by_program(values).items())


def _read_status(pid: int) -> str:
    return Path(f"/proc/{pid}/status").read_text()
