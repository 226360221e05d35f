"""Runs the mesh benchmark's agents in a child process.

Each is a real agent, with a fake in-memory kernel and its own NATS connection.

The parent passes a :class:`Nodes`, and controls the child through a pipe. It waits until the agents
are prepared, starts them, and waits until all enforce their policies.

The reported memory excludes the fake maps. It also lacks libbpf and the memory-mapped BPF maps, so
an agent that really uses 59 MB shows 43 MB. CPU time includes computing digests of the fake maps,
which is slower than for real ones.
"""

import asyncio
import gc
import multiprocessing
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeVar

import uvloop

from bench.mesh.state import write_state
from bench.scale.population import SimulatedPod, node_name
from bench.scale.rows import node_row
from cilia.bus import BusConfig, open_bus
from cilia.contracts.ids import Incarnation
from cilia.runtime.diagnostics.logs import LogConfig, open_logs
from cilia.runtime.diagnostics.metrics import Metrics, rss_bytes
from cilia.runtime.process.lifecycle import supervise
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.__main__ import open_subsystems
from services.agent.base.config import Config
from services.agent.base.restarts import Restarts
from services.agent.base.subsystem import Subsystem, merge_loops
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.node_health.settings import HealthConfig
from services.agent.features.workloads.overrides import NodeOverrides

T = TypeVar("T", bound=Subsystem)

LOOK_SECONDS: Final = 0.05
"""Interval between checks of whether an agent has finished starting."""


@dataclass(frozen=True, slots=True)
class Nodes:
    """Nodes whose agents run in one process."""

    url: str
    cluster: str
    directory: Path
    incarnations: dict[int, Incarnation]
    pods: dict[int, list[SimulatedPod]]
    """Pods by node."""


class SimulatedAgent:
    """Agent of one node, and its kernel."""

    def __init__(self, nodes: Nodes, number: int) -> None:
        directory = nodes.directory / str(number)
        self._config = Config(
            node=node_name(number),
            ipv4=node_row(number).ipv4,
            cluster=nodes.cluster,
            state_directory=str(directory),
            socket=str(directory / "agent.sock"),
            nats=BusConfig(urls=(nodes.url,)),
            health=HealthConfig(period_seconds=0),  # probes would take this machine's real network
        )
        self.kernel = MemoryNode(self._config.ipv4, time.monotonic)
        write_state(directory, self.kernel, number, nodes.incarnations[number], nodes.pods[number])

    async def run(self, stop: asyncio.Event, settled: "asyncio.Future[float]") -> None:
        """Run until ``stop`` is set. ``settled`` receives the seconds until the agent synced."""
        began = time.monotonic()
        config = self._config
        async with (
            open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus,
            AsyncExitStack() as stack,
        ):
            subsystems = await open_subsystems(
                self.kernel.open_kernel(), bus, Metrics(), stack, overrides=NodeOverrides(config), restarts=Restarts()
            )
            looking = asyncio.create_task(_settle(subsystems))
            looking.add_done_callback(
                lambda _: None if looking.cancelled() else settled.set_result(time.monotonic() - began)
            )
            try:
                await supervise(merge_loops(subsystems), stop=stop)
            finally:
                looking.cancel()


async def _settle(subsystems: list[Subsystem]) -> None:
    """Wait until all tables are there, and all pods have their policy."""
    node, endpoints = _subsystem(subsystems, NodeSubsystem), _subsystem(subsystems, EndpointSubsystem)

    def is_settled() -> bool:
        return (
            endpoints.count_ready() == len(endpoints.endpoints)
            and not any(status.pending for subsystem in subsystems for status in subsystem.statuses())
            and all(table.complete for table in node.tables.by_name().values())
        )

    while not is_settled():  # noqa: ASYNC110 - no single event covers all conditions
        await asyncio.sleep(LOOK_SECONDS)


def _subsystem(subsystems: Iterable[Subsystem], kind: type[T]) -> T:
    return next(subsystem for subsystem in subsystems if isinstance(subsystem, kind))


def held_bytes(kernel: MemoryNode) -> int:
    """Return the memory that a kernel's maps take in this process; a real agent has none of it."""
    found, size = set[int](), 0
    waiting: list[Any] = [kernel.objects]
    while waiting:
        some = waiting.pop()
        if id(some) not in found and not callable(some) and not isinstance(some, ModuleType):
            found.add(id(some))
            size += sys.getsizeof(some)
            waiting += gc.get_referents(some)
    return size


def run_agents(nodes: Nodes, pipe: Connection) -> None:
    """Entry point of the process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent stops this process
    open_logs(LogConfig(level="error"), "agents")
    uvloop.run(_run_agents(nodes, pipe))


async def _run_agents(nodes: Nodes, pipe: Connection) -> None:
    agents = [SimulatedAgent(nodes, number) for number in nodes.pods]
    pipe.send("prepared")
    await asyncio.to_thread(pipe.recv)
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    settled = [loop.create_future() for _ in agents]
    async with asyncio.TaskGroup() as group:
        for agent, future in zip(agents, settled, strict=True):
            group.create_task(agent.run(stop, future))
        pipe.send(await asyncio.gather(*settled))
        while await asyncio.to_thread(pipe.recv):
            gc.collect()
            pipe.send((rss_bytes() - sum(held_bytes(agent.kernel) for agent in agents)) / 1e6)
        stop.set()


class AgentProcess:
    """Handle of the process; every wait is in a thread."""

    def __init__(self, nodes: Nodes) -> None:
        self._pipe, there = multiprocessing.Pipe()
        spawn = multiprocessing.get_context("spawn")
        self._process = spawn.Process(target=run_agents, args=(nodes, there), daemon=True)
        self._process.start()
        there.close()

    @property
    def pid(self) -> int:
        """Its pid."""
        assert self._process.pid is not None
        return self._process.pid

    async def prepared(self) -> None:
        """Wait until records are written and all is imported."""
        await self._receive()

    async def start(self) -> list[float]:
        """Start the agents at once; return the seconds that each took until it had settled."""
        self._pipe.send(True)
        seconds: list[float] = await self._receive()
        return seconds

    async def memory_mb(self) -> float:
        """Return the memory of the process without its kernels' maps."""
        self._pipe.send(True)
        megabytes: float = await self._receive()
        return megabytes

    async def stop(self) -> None:
        """Stop the agents, without unregistering their nodes."""
        with suppress(OSError):  # it has ended by itself
            self._pipe.send(False)
            await asyncio.to_thread(self._process.join, 10)
        self._process.kill()

    async def _receive(self) -> Any:
        return await asyncio.to_thread(self._pipe.recv)
