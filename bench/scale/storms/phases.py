"""Connects every simulated agent to NATS, causes each storm, and measures the recovery."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from itertools import count
from typing import Final

import msgspec
from nats.aio.msg import Msg

from bench.report import Figure
from bench.scale.cluster import AGENTS, NATS_SERVERS, POLL_SECONDS, Cluster, PhaseFailed, by_program
from bench.scale.costs import memory
from bench.scale.monitor import fetch
from bench.scale.pacing import running
from bench.scale.phases import Figures, Phases, computed, figure
from bench.scale.population import node_name
from bench.scale.servers import start_nats
from bench.scale.simulated_agents import MODEL, SimulatedAgents
from bench.scale.storms.agent import Agent, Shared
from bench.scale.storms.interests import ROOT, interests_of
from bench.scale.storms.witness import Witness
from cilia.bus.link import ReconnectSpread
from cilia.cli.localcluster import processes
from cilia.contracts.distribution import Beacon
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.net.tls import Credentials
from cilia.table.beacons import IDLE_BEACON_SECONDS

STORM_SECONDS: Final = 60.0
"""A storm is observed for at most this long."""
RESTART_SECONDS: Final = 420.0
"""The same if all agents restart. They then load every table."""
CONNECT_SECONDS: Final = 120.0
"""Agents that are not connected by then stay on the shared connection, and out of the storms."""
CONNECTING: Final = 32
"""Number of agents that make their first connection at once."""
MIN_SECONDS: Final = 3.0


class Storms:
    """The simulated agents that have their own connections."""

    def __init__(self, cluster: Cluster, simulated: SimulatedAgents) -> None:
        self._cluster, self._simulated = cluster, simulated
        self._shared = Shared(str(cluster.local.layout.hub_address), cluster.workload.nodes, simulated.incarnations)
        self._agents: list[Agent] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._pods = count()

    async def run(self, phases: Phases) -> None:
        """Run all storms, and then disconnect the agents."""
        causes = {
            "at_rest": lambda: asyncio.sleep(MIN_SECONDS),
            "nats_reload": self._reload_nats,
            "one_nats_dies": lambda: asyncio.to_thread(self._cluster.local.kill, NATS_SERVERS[-1]),
            "all_nats_restart": self._restart_nats,
            "all_agents_restart": self._restart_agents,
        }
        try:
            async with self._cluster.bus.subscribed(f"{ROOT}.beacon.*", self._keep_beacon):
                if await phases.run("connect_agents", self._connect()):
                    for name, cause in causes.items():
                        seconds = RESTART_SECONDS if cause == self._restart_agents else STORM_SECONDS
                        await phases.run(name, self._measure(f"storm.{name}", cause, seconds), seconds + STORM_SECONDS)
                    await phases.run("memory_after_storms", memory(self._cluster, "after_storms."))
        finally:
            self._simulated.connections.clear()
            await cancel_all(*self._tasks)

    async def _keep_beacon(self, message: Msg) -> None:
        self._shared.beacons[message.subject.rpartition(".")[2]] = msgspec.msgpack.decode(message.data, type=Beacon)

    async def _connect(self) -> Figures:
        cluster, simulated, began = self._cluster, self._simulated, time.monotonic()
        subjects = await cluster.monitor.subscriptions(f"agent.{MODEL}")
        numbers = (each for each in simulated.incarnations if node_name(each) not in simulated.hanging)

        async def connect() -> None:
            while time.monotonic() < began + CONNECT_SECONDS and (number := next(numbers, 0)):
                tls = Credentials(cluster.local.layout.credentials / f"agent.{node_name(number)}").context()
                agent = Agent(number, tls, interests_of(cluster.workload, number, subjects), self._shared)
                self._agents.append(agent)
                self._tasks.append(asyncio.create_task(agent.run()))
                while not agent.is_connected:
                    self._check()
                    await asyncio.sleep(0.1)
                simulated.connections[number] = agent.request

        await asyncio.gather(*(connect() for _ in range(CONNECTING)), asyncio.sleep(IDLE_BEACON_SECONDS + 1))
        yield figure("storm.connections", "agents", len(self._agents), f"{len([*numbers])} more were left out")
        yield figure("storm.agent.subscriptions", "subjects", len(subjects))
        async for each in memory(cluster, "connected.", only="nats"):
            yield each

    def _check(self) -> None:
        if refused := [text for text in self._shared.errors if "Violation" in text]:
            raise PhaseFailed(f"NATS refused a simulated agent: {refused[0]}")

    async def _reload_nats(self) -> None:
        """Reload the users, as happens whenever a Node joins or leaves."""

        async def loaded_at(url: str) -> object:
            return json.loads(await fetch(f"{url}/varz"))["config_load_time"]

        before = {url: await loaded_at(url) for url in self._cluster.monitor.servers}
        for name in NATS_SERVERS:
            processes.reload(self._cluster.local.process(name))
        for url, moment in before.items():
            while await loaded_at(url) == moment:  # noqa: ASYNC110 - other processes have no event
                await asyncio.sleep(POLL_SECONDS)

    async def _restart_nats(self) -> None:
        for name in NATS_SERVERS:
            self._cluster.local.kill(name)  # in this thread, so that no agent moves to the next server
        await start_nats(self._cluster)

    async def _restart_agents(self) -> None:
        await self._cluster.stop(AGENTS)
        for name in AGENTS:
            self._cluster.local.start(name, wait=False)
        for agent in self._agents:
            agent.restart()

    async def _measure(self, name: str, cause: Callable[[], Awaitable[None]], max_seconds: float) -> Figures:
        cluster, witness = self._cluster, Witness(self._cluster, self._pods)
        unsettled, pids, before = sum(bool(each.lacking) for each in self._agents), cluster.pids(), cluster.cpu()
        yield figure(f"{name}.unsettled_before", "agents", unsettled)
        self._shared.counts.clear()
        for agent in self._agents:
            agent.spread = ReconnectSpread()  # as if the previous storm were long ago
        began, history = time.monotonic(), list[tuple[float, Counter[str]]]()
        async with running(witness.create_pods()):
            await cause()
            async with running(witness.watch(began)):
                while not history or (history[-1][0] < max_seconds and (history[-1][1] or not witness.is_done)):
                    await asyncio.sleep(POLL_SECONDS)
                    lacking = Counter(what for each in self._agents for what in each.lacking)
                    history.append((time.monotonic() - began, lacking))
        kept = {process: before[process] for process, pid in cluster.pids().items() if pids.get(process) == pid}
        kept["bench"] = before["bench"]
        used = by_program({process: now - kept.get(process, 0) for process, now in cluster.cpu().items()})
        for each in (*recovery_figures(name, history), *self._counts(name), *witness.figures(name)):
            if not (name.endswith("at_rest") and each.name.endswith("_s")):  # nothing to recover from
                yield each
        for program, seconds in used.items():
            yield figure(f"{name}.{program}.cpu_s", "s", seconds, f"in {history[-1][0]:.0f} s")
        self._check()
        await asyncio.gather(*(task for task in self._tasks if task.done()))

    def _counts(self, name: str) -> Iterator[Figure]:
        counts = self._shared.counts
        yield figure(f"{name}.unsettled_after", "agents", sum(bool(each.lacking) for each in self._agents))
        for what in ("disconnects", "handshake_timeouts", "requests"):
            yield figure(f"{name}.{what}", "times", counts[what])
        yield figure(f"{name}.received.mb", "MB", counts["bytes"] / 1e6)
        yield figure(f"{name}.wasted.mb", "MB", counts["wasted_bytes"] / 1e6)


def recovery_figures(name: str, history: list[tuple[float, Counter[str]]]) -> Iterator[Figure]:
    """Yield when the agents had recovered, from samples of how many lacked each table."""
    end, left = history[-1]
    for label, keys in (("connected_s", {"connection"}), ("settled_s", {key for _, each in history for key in each})):
        late = max((at for at, (_, each) in enumerate(history) if keys & each.keys()), default=-1)
        if late + 1 < len(history):
            yield figure(f"{name}.{label}", "s", history[late + 1][0])
            continue
        totals = [(sum(each[key] for key in keys), moment) for moment, each in history]
        (peak, peak_at), rest = max(totals), totals[-1][0]
        lacking = f"after {end:.0f} s, agents lacked {dict(left.most_common(4))}"
        if rest == peak:
            yield figure(f"{name}.{label}", "s", end, f"AT LEAST: no progress; {lacking}")
        else:
            seconds = end + rest * (end - peak_at) / (peak - rest)
            yield computed(f"{name}.{label}", "s", seconds, f"at the rate so far; {lacking}")
