"""Measures how much load a large cluster mesh puts on one cluster's components and agent.

The measured cluster is real, and the remote clusters are simulated. No policy selects a remote pod.
The load is measured three times: without remote clusters, with one, and with all of them. Finally,
the benchmark stops the remote clusters, and times a restart of the local components.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import Final

from bench.mesh.agents import AgentProcess
from bench.mesh.changes import SIZE, SPARE_IDS, time_change, time_new_peer
from bench.mesh.cluster import SERVICES, RealCluster, real_cluster
from bench.mesh.exports import Export, etcds_that_fit, living, open_exports
from bench.mesh.population import Population
from bench.mesh.progress import tell
from bench.report import Figure, summarize
from bench.scale.population import PROBES, Size
from cilia.cli.localcluster.procfs import cpu_seconds, resident_bytes
from cilia.contracts.agent import AgentStatus
from cilia.contracts.ids import EndpointId
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty

GROWING: Final = ("mesh", "identity", "policy")
"""The components whose state grows with each remote cluster."""
WINDOWS: Final = 5


@dataclass(frozen=True, slots=True)
class Plan:
    """Size of the mesh, and the extent of the measurements."""

    clusters: int
    size: Size
    seconds: float
    """Time for which messages and processor time are counted, in each state."""


@dataclass(frozen=True, slots=True)
class Measurement:
    """Measurement of one real cluster."""

    plan: Plan
    home: RealCluster
    figures: list[Figure]

    async def run(self) -> None:
        """Measure everything."""
        async with self.home.services() as pids:
            await self.home.apply_policies()
            await self._in_mesh({name: pids[f"{name}-a"] for name in GROWING})
        tell("the services start again, without the remote clusters")
        for name in GROWING:
            began = time.monotonic()
            async with self.home.services([name]):
                self._note(f"mesh.restart.{name}.s", "s", time.monotonic() - began)
        kept, _ = await self.home.stage.kvstore.range(Keys(self.home.stage.cluster).remote_endpoints, keys_only=True)
        assert len(kept) >= self.plan.clusters * (self.plan.size.pods - 1), "remote pods were lost"

    async def _in_mesh(self, pids: Mapping[str, int]) -> None:
        plan, home = self.plan, self.home
        etcds, before = min(plan.clusters, etcds_that_fit()), {name: resident_bytes(pid) for name, pid in pids.items()}
        tell(f"{plan.clusters} exports of {plan.size.nodes} nodes and {plan.size.pods:,} pods, in {etcds} etcds")
        populations = [Population(home.population.id + 1 + number, plan.size) for number in range(plan.clusters)]
        async with AsyncExitStack() as stack:
            exports = await stack.enter_async_context(open_exports(populations, etcds))
            async with home.agent() as agent:
                await self._count(".alone", agent, {})
                await self._connect(exports[:1], "mesh.sync.one_cluster.s", stack)
                one = await self._count(".one_cluster", agent, {})
                await self._connect(exports[1:], "mesh.sync.s", stack)
                many = await self._count("", agent, pids)
                self.figures.append(
                    summarize("mesh.agent_messages.ratio", "ratio", [each / fmean(one) for each in many])
                )
            async with home.agent() as agent:
                await self._count(".restarted", agent, {})
                await self._time_endpoints(exports[-1])
            self._note("mesh.rss.mb", "MB", resident_bytes(pids["mesh"]) / 1e6)
            for name, pid in pids.items():
                self._note(f"mesh.rss_growth.{name}.mb", "MB", (resident_bytes(pid) - before[name]) / 1e6)
            self._note("mesh.etcd.mb", "MB", await home.servers.monitor.etcd_mb())

    async def _connect(self, exports: Sequence[Export], name: str, stack: AsyncExitStack) -> None:
        tell(f"connecting to {len(exports)} of them")
        await stack.enter_async_context(living(exports))
        began = time.monotonic()
        await self.home.connect([each.remote for each in exports])
        self._note(name, "s", time.monotonic() - began)

    async def _count(self, state: str, agent: AgentProcess, services: Mapping[str, int]) -> list[float]:
        """Record the agent's traffic and memory, and components' CPU use; return message rates."""
        tell(f"counting the agent's messages: {state.removeprefix('.') or 'all clusters'}")
        await asyncio.sleep(self.plan.seconds / 2)  # the effects of the last step are over by then
        began, used = time.monotonic(), {pid: cpu_seconds(pid) for pid in services.values()}
        messages, sizes = zip(*[await self._window() for _ in range(WINDOWS)], strict=True)
        shares = {pid: 100 * (cpu_seconds(pid) - used[pid]) / (time.monotonic() - began) for pid in used}
        self.figures.append(summarize(f"mesh.agent_messages{state}.per_s", "1/s", messages))
        self.figures.append(summarize(f"mesh.agent_traffic{state}.kb_per_s", "kB/s", sizes))
        status = await self.home.ask_agent("status", Empty(), AgentStatus)
        self._note(f"mesh.agent_tables{state}.rows", "rows", sum(table.rows for table in status.tables))
        self._note(f"mesh.agent_rss{state}.mb", "MB", await agent.memory_mb())
        for name, pid in services.items():
            self._note(f"mesh.cpu.{name}.percent", "%", shares[pid])
        return list(messages)

    async def _window(self) -> tuple[float, float]:
        """Return the messages and the kB that NATS gives the agent in a second."""
        before, began = await self.home.servers.monitor.delivered("agent."), time.monotonic()
        await asyncio.sleep(self.plan.seconds / WINDOWS)
        after, seconds = await self.home.servers.monitor.delivered("agent."), time.monotonic() - began
        return (after[0] - before[0]) / seconds, (after[1] - before[1]) / seconds / 1e3

    async def _time_endpoints(self, export: Export) -> None:
        """Time new remote pods from the write in etcd to the agent's ipcache, under churn."""
        population, samples = export.population, list[float]()
        first = population.stranger(PROBES, "client", SPARE_IDS.stop)
        rows = population.identity(first), population.endpoint(first)
        await time_new_peer(partial(export.etcd.put_many, rows), self.home)
        for pod in (first._replace(id=EndpointId(number)) for number in SPARE_IDS):
            samples += await time_change(partial(export.etcd.put, *population.endpoint(pod)), self.home.knows(pod))
        self.figures.append(summarize("mesh.export_known.ms", "ms", samples))

    def _note(self, name: str, unit: str, value: float) -> None:
        self.figures.append(summarize(name, unit, [value]))


async def measure_scale(plan: Plan, figures: list[Figure]) -> None:
    """Measure one real cluster in a mesh of simulated ones."""
    tell(f"a cluster starts: {', '.join(SERVICES)}")
    async with real_cluster(Population(1, SIZE)) as home:
        await Measurement(plan, home, figures).run()
