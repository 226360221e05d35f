"""Runs one scenario of user actions and faults on a simulated cluster, and checks the result.

The safety invariants must hold throughout, whatever the faults. Then all faults end, and within a
limit of virtual time, every node must converge to the state that follows from etcd.
"""

import asyncio
import logging
import tempfile
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from io import StringIO
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from cilia.bus import connect_bus
from laboratory.simulation.cluster import BALANCER, CLUSTER, NATS, SERVICES, Cluster
from laboratory.simulation.directory import WATCHER
from laboratory.simulation.machine.loop import OWNER, START_SECONDS
from laboratory.simulation.world.acts import Acts
from laboratory.simulation.world.balancing import unacknowledged
from laboratory.simulation.world.faults import healing
from laboratory.simulation.world.history import Act
from laboratory.simulation.world.invariants import Invariants
from laboratory.simulation.world.model import Model
from laboratory.simulation.world.recomputation import differences
from laboratory.simulation.world.rows import POOL_SHARE, Rows, contradictions
from services.agent.base.config import RoutingMode

NODES: Final = 3
REPLICAS: Final = 2
BEGIN_SECONDS: Final = 5.0
"""Time allowed for the cluster to start."""
HEAL_SECONDS: Final = 120.0
"""Maximum time from the end of all faults until the cluster has converged."""
LAST_LINES: Final = 60
LEADER: Final = "leader:"
POOL: Final = "default=10.0.0.0/27+10.0.9.0/26+10.0.1.0/27/29"
"""The pod address pool. A block fits five pods, so nodes need several and the pool must grow."""
OPERATOR_SECONDS: Final = 5.0
"""Interval between the operator's checks."""


@dataclass
class Trace:
    """The event log of a run: its last lines, and a checksum of all lines."""

    lines: deque[str] = field(default_factory=lambda: deque(maxlen=LAST_LINES))
    checksum: int = 0

    def add(self, at: float, who: str, what: str) -> None:
        """Note a line."""
        line = f"{at:10.4f} {who}: {what}"
        self.checksum = crc32(line.encode(), self.checksum)
        self.lines.append(line)


@dataclass(frozen=True)
class Outcome:
    """Outcome of a simulation; ``failure`` is empty if all held."""

    failure: str
    trace: Trace
    seconds: float
    """Virtual time."""
    steps: int
    looks: int
    """Flows that were compared with the model."""


class Violation(AssertionError):
    """An invariant was violated."""


class Simulation:
    """A simulated cluster, its model, and the checks that compare them."""

    def __init__(self, seed: int, directory: Path, pool: str, nodes: int, heal_seconds: float) -> None:
        self.cluster = Cluster(seed, directory)
        self._nodes = nodes
        self._heal_seconds = heal_seconds
        self._settings: dict[str, dict[str, Any]] = {
            "ipam": {"pools": (pool,)},
            # The simulated etcd compacts only as a fault, so that warning must not appear.
            "operator": {"round_seconds": OPERATOR_SECONDS, "pool_share": POOL_SHARE, "compaction_hours": 1000},
        }
        self.model = Model()
        self.invariants = Invariants(self.model, self._break)
        self.rows = Rows(self.cluster, self.model, self._break)
        self.trace = Trace()
        self._broken: asyncio.Future[None] = self.cluster.loop.create_future()

    def _break(self, wrong: str) -> None:
        if not self._broken.done():
            self._broken.set_exception(Violation(wrong))

    async def run(self, history: Sequence[Act]) -> None:
        """Run a history to its end.

        Raises:
            Violation: An invariant was violated, or the cluster did not converge.
        """
        whole = asyncio.create_task(self._run(history))
        for done in (await asyncio.wait((whole, self._broken), return_when=asyncio.FIRST_COMPLETED))[0]:
            done.result()

    def _start(self, history: Sequence[Act]) -> None:
        """Start the processes that a history needs."""
        cluster = self.cluster
        cluster.add_servers()
        has_services = any(word in str(act) for act in history for word in ("expose", "withdraw", BALANCER))
        for service in (each for each in SERVICES if has_services or each != BALANCER):
            for replica in range(1, REPLICAS + 1):
                cluster.add_service(service, replica, **self._settings.get(service, {}))
        is_native = any(act.name == "native" for act in history)
        for number in range(1, self._nodes + 1):
            name = cluster.add_agent(number, routing=RoutingMode.NATIVE if is_native else RoutingMode.OVERLAY)
            self.invariants.watch(name, cluster.nodes[name], is_native=is_native)
        if any(act.name == "write" or WATCHER in act.words for act in history):
            cluster.add_watcher()

    async def _run(self, history: Sequence[Act]) -> None:
        cluster = self.cluster
        self._start(history)
        await asyncio.sleep(BEGIN_SECONDS)
        async with connect_bus(NATS, cluster=CLUSTER, name="world") as bus:
            acts = Acts(cluster, self.model, bus)
            began = cluster.loop.time()
            async with asyncio.TaskGroup() as group:
                for act in sorted(history, key=lambda act: act.at):
                    await asyncio.sleep(began + act.at - cluster.loop.time())
                    group.create_task(self._carry_out(acts, act))
            for name, uses in healing(cluster).items():
                for words in uses:
                    await self._carry_out(acts, Act(0, name, tuple(words)))
            await self._converge(acts, self._heal_seconds, contradictions)

    async def _carry_out(self, acts: Acts, act: Act) -> None:
        words = tuple(map(self._named, act.words))
        told = " ".join((act.name, *words))
        self._note("begins", told)
        if act.name == "within":
            await self._converge(acts, float(words[0]))
        elif act.name == "steady" and self.cluster.ended:
            self._break(self.cluster.ended[0])
        elif act.name == "lossless":
            self.model.may_cut_absent = False
        elif act.name == "enforced":
            register = self.model.policy(words[0])
            register.hold(register.requests[-1])
        elif act.name not in ("steady", "native"):
            await getattr(acts, act.name)(*words)
        self._note("is done", told)
        self.invariants.check()
        for wrong in unacknowledged(self.cluster, self.model):
            self._break(wrong)

    def _named(self, word: str) -> str:
        """Replace an argument ``leader:<component>`` with the name of the current leader."""
        return self.cluster.leader(word.removeprefix(LEADER)) if word.startswith(LEADER) else word

    async def _converge(self, acts: Acts, seconds: float, *others: Callable[[Cluster], Iterable[str]]) -> None:
        """Wait up to ``seconds`` until no check, including ``others``, finds a difference."""
        deadline = self.cluster.loop.time() + seconds
        while wrong := [
            *self.invariants.differences(),
            *differences(self.cluster, self.model),
            *(each for look in others for each in look(self.cluster)),
        ]:
            if self.cluster.loop.time() > deadline:
                self._break(f"after {seconds:g} s " + "; ".join(wrong[:5]))
                return
            await acts.abandon()
            await asyncio.sleep(0.2)

    def _note(self, how: str, what: str) -> None:
        self.trace.add(self.cluster.loop.time(), how, what)


class _Log(logging.Handler):
    """Warnings of processes, as lines of the trace."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__(logging.WARNING)
        self._simulation = simulation

    def emit(self, record: logging.LogRecord) -> None:
        """Add a log record to the trace, under the name of its process."""
        here = self._simulation
        who = getattr(OWNER.get(here.cluster.world), "name", "")
        error = f": {record.exc_info[1]!r}" if record.exc_info else ""
        here.trace.add(here.cluster.loop.time(), who, record.getMessage() + error)
        if record.exc_info:
            here._break(f"{who} logged a traceback: {''.join(traceback.format_exception(record.exc_info[1]))}")


@contextmanager
def _logged(simulation: Simulation) -> Iterator[None]:
    handler, root = _Log(simulation), logging.getLogger()
    former, root.handlers = root.handlers, [handler]
    try:
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()):  # the watcher is a command
            yield
    finally:
        root.handlers = former


def simulate(
    seed: int, history: Iterable[Act], *, pool: str = POOL, nodes: int = NODES, heal_seconds: float = HEAL_SECONDS
) -> Outcome:
    """Run one simulation to its end."""
    with tempfile.TemporaryDirectory(prefix="cilia-simulation-") as directory:
        simulation = Simulation(seed, Path(directory), pool, nodes, heal_seconds)
        failure = ""
        with _logged(simulation):
            try:
                simulation.cluster.run(simulation.run(tuple(history)))
            except Violation as violation:
                failure = str(violation)
            except Exception as error:  # a bug in the simulation, or an unhandled error in Cilia
                failure = "".join(traceback.format_exception(error))
        loop = simulation.cluster.loop
        simulation.trace.add(loop.time(), "end", f"{loop.steps} steps, {simulation.cluster.nats.messages} messages")
        return Outcome(failure, simulation.trace, loop.time() - START_SECONDS, loop.steps, simulation.invariants.looks)
