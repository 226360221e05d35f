"""Leads the recovery after etcd has lost data, and ends it (docs/internals/recovery.md)."""

import asyncio
import logging
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls, serve_alone
from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts import recovery
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import IPAM_REGISTER, Registered, RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.names import is_label
from cilia.contracts.recovery import (
    AGENT_RECOVERY,
    APPLIED,
    APPLIED_EGRESS,
    CLUSTER,
    DIRECTORY,
    KUBERNETES,
    NODE,
    AskRecovery,
    ListSources,
    NodeRecovery,
    SkipSources,
    Sources,
    source_of,
)
from cilia.contracts.saved_state import UNSAVED
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Etcd, OutOfSpace, Txn, put, unchanged
from cilia.store.replica.barrier import Barrier, Recovering
from cilia.store.replica.marks import Marks, Step, is_note
from cilia.store.replica.mirror import RESTORING_ROLES
from services.ipam.cache import IpamCache, read_node
from services.ipam.recovery_poll import NO_RESPONSE, RESPONSE_SECONDS, RecoveryPoller
from services.ipam.removal import NodeRemover

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.25
MAX_SHOWN: Final = 10
LATE_SECONDS: Final = 15.0
"""Time without progress after which the recovery of a rebuilt etcd stops waiting for nodes."""
LATE_SECONDS_PER_NODE: Final = 0.1
"""Added for each awaited node, because agents that publish together also finish together."""
ANY_NODE: Final = "nodes"
"""The awaited source as long as no node's name is known."""
_REASONS: Final = {
    KUBERNETES: "the kubernetes component has not imported all objects from the API server",
    APPLIED: "etcd has lost the policies from 'cilia apply'; restore a backup, or apply them all in one command",
    APPLIED_EGRESS: "etcd has lost the egress gateway policies; restore a backup, or apply them all in one command",
    DIRECTORY: "'cilia policy watch' has not synced all its files",
    CLUSTER: "the mesh component has not read it; 'cilia mesh connect' restores a lost connection",
    UNSAVED: "the saved state is damaged or lacks the latest changes made with cilia, which nodes may enforce; "
    "restore a backup, or repeat those changes and then skip this source",
}
ABSENT_POLL_SECONDS: Final = 1.0
POLLS_PER_SECOND: Final = 250
WRITES_PER_BATCH: Final = 128


class Coordinator:
    """The leader runs :meth:`run`. Every replica serves the calls.

    Args:
        dead_seconds: Time after which nodes are no longer awaited; 0 means never.
    """

    def __init__(self, bus: Bus, barrier: Barrier, removal: NodeRemover, dead_seconds: float) -> None:
        self._bus, self._barrier, self._dead_seconds = bus, barrier, dead_seconds
        self._removal, self._cache = removal, removal.cache
        self._absent = AbsentNodes(bus, removal.etcd, removal.keys, removal.cache, barrier)
        self._nodes: dict[str, str] = {}
        self._progress = (sys.maxsize, 0.0)
        """The smallest number of awaited nodes so far, and the time at which it was reached."""
        self._callers: set[NodeName] = set()
        """Nodes whose registration has to wait."""

    def guard_calls(self, calls: Calls) -> Calls:
        """Return ipam's calls with those of the recovery, and with a guard on registrations."""
        register: Callable[[RegisterNode], Awaitable[Registered]] = calls[IPAM_REGISTER.name][1]

        async def register_in_turn(request: RegisterNode) -> Registered:
            self._check_registration(request)
            is_held = self._barrier.is_recovering or request.name in self._cache.absent
            if self._barrier.is_before(Step.REGISTERED):  # etcd may have lost the row, so the roll call decides
                request = replace(request, has_unheld_pods=False)
            return replace(await register(request), is_recovering=is_held)

        return {**calls, **IPAM_REGISTER.handled_by(register_in_turn), **recovery.IPAM_SOURCES.handled_by(self._list)}

    def awaited(self) -> dict[str, str]:
        """Return the first few sources that the recovery waits for, each with the reason."""
        return dict([*self._awaited_sources().items()][:MAX_SHOWN])

    async def run(self, pauses: StallDetector) -> None:
        """Lead each recovery. In between, tell the agents the sources whenever those change."""
        barrier, reported = self._barrier, None
        async with asyncio.TaskGroup() as group:
            group.create_task(serve_alone(self._bus, "ipam", recovery.IPAM_SKIP.handled_by(self._skip), pauses=pauses))
            group.create_task(self._absent.run())
            while True:
                if barrier.marks.is_before(Step.RELEASED):
                    await self._recover(barrier.marks.history)
                    reported = None
                elif reported != _names_for_agents(barrier.marks):
                    if barrier.marks.has(Step.RELEASED):
                        await self._mark_used()
                    reported = await self._report_sources()
                else:
                    await barrier.changed.wait()

    async def _report_sources(self) -> tuple[str, ...]:
        """Send the list to all agents. Counts change often, so they alone cause no quick repeat."""
        barrier, marks, agents = self._barrier, self._barrier.marks, sorted(self._cache.agents)
        names = _names_for_agents(marks)
        listed = Sources(names, barrier.latest_start, marks.history)
        await Fanout(self._bus, recovery.AGENT_RECOVERY_SOURCES, listed).gather(agents, RESPONSE_SECONDS)
        urgent = barrier.changed.wait_until(lambda: barrier.is_recovering or barrier.marks.sources != marks.sources)
        await finishes_within(len(agents) / POLLS_PER_SECOND, urgent)
        return names

    async def _mark_used(self) -> None:
        marks = self._barrier.marks
        if not marks.is_original:
            first_use = int(time.time()) if marks.first_use is None else marks.first_use
            await self._barrier.mark(marks.history, Step.USED, str(first_use))

    async def _recover(self, history: int) -> None:
        barrier, clock, roll_call = self._barrier, asyncio.get_running_loop().time, RecoveryPoller(self._bus, history)
        began, self._nodes, self._progress = clock(), {}, (sys.maxsize, 0.0)
        log.warning("etcd has lost data; nodes keep their maps until all sources have been read again")
        while (marks := barrier.marks).history == history and marks.is_before(Step.RELEASED):
            try:
                if marks.has(Step.REGISTERED):
                    await self._advance(marks)
                elif await self._has_all_nodes(marks, roll_call) or self._has_timed_out(began, clock()):
                    await (self._keep_absent if barrier.is_rebuilt else self._remove_absent)(marks, roll_call)
                    await barrier.mark(history, Step.REGISTERED)
            except (Refused, Unavailable) as error:
                log.warning("failed to advance the recovery of etcd's data, will retry: %s", error)
            await finishes_within(
                POLL_SECONDS * (1 + len(self._nodes) / 250),
                barrier.changed.wait_until(lambda: barrier.marks is not marks),
            )
        self._callers.clear()

    async def _has_all_nodes(self, marks: Marks, roll_call: RecoveryPoller) -> bool:
        """Poll the agents even if the rows were written back, as that replica may have lagged."""
        known = {*self._cache.agents, *self._callers, *map(NodeName, filter(is_label, marks.names_of(Step.WITNESS)))}
        pending = {NODE + node: reason for node, reason in (await roll_call.poll(known)).items()}
        if _is_rewritten(marks):
            pending = {name: reason for name, reason in pending.items() if reason != NO_RESPONSE}
        elif not known and not self._cache.nodes:
            pending[ANY_NODE] = "no agent has registered"
        self._nodes = {name: reason for name, reason in pending.items() if not marks.has(Step.RETIRED, name)}
        await self._expect_sources(roll_call.sources)
        if any(each.in_kubernetes for each in self._cache.nodes.values()):  # a backup may lack the mark
            await self._expect_sources([KUBERNETES])
        return not self._nodes

    def _has_timed_out(self, began: float, now: float) -> bool:
        if not self._barrier.is_rebuilt:
            return 0 < self._dead_seconds < now - began
        self._progress = _, since = min(self._progress, (len(self._nodes), now))
        return now - since > LATE_SECONDS + LATE_SECONDS_PER_NODE * len(self._nodes)

    async def _keep_absent(self, marks: Marks, roll_call: RecoveryPoller) -> None:
        """Record the nodes whose pods etcd lacks, so that the recovery can end without them."""
        if not _is_rewritten(marks):
            await roll_call.rejoin_nodes(sorted(self._cache.agents), ())
            await self._absent.store(marks.history, self._cache.absent & roll_call.published, is_absent=False)
            await self._absent.store(marks.history, self._cache.agents - roll_call.published, is_absent=True)

    async def _remove_absent(self, marks: Marks, roll_call: RecoveryPoller) -> None:
        """Remove the nodes that are gone, because the backup may lack pods that still run there."""
        nodes = sorted(self._cache.agents)
        skipped = [each for each in nodes if marks.has(Step.RETIRED, NODE + each) or NODE + each in self._nodes]
        for node in await roll_call.rejoin_nodes(nodes, skipped):
            log.warning("removing node %s: it is in the restored etcd, but its agent does not respond", node)
            await self._removal.remove(node)

    async def _expect_sources(self, sources: Iterable[str]) -> None:
        marks = self._barrier.marks
        for name in sorted(set(sources).difference(marks.sources)):
            step, unless = (Step.REMEMBERED, Step.REMEMBERED) if is_note(name) else (Step.AWAITED, Step.RETIRED)
            if not marks.has(unless, name):
                await self._barrier.mark(marks.history, step, name)

    async def _advance(self, marks: Marks) -> None:
        unread = self._unread_sources(marks)
        if not marks.has(Step.IMPORTED):
            if all(name.startswith(CLUSTER) for name in unread):
                await self._barrier.mark(marks.history, Step.IMPORTED)
        elif marks.has(Step.SETTLED) and not unread:
            await self._barrier.mark(marks.history, Step.RELEASED)
            log.info("all sources have been read again; nodes receive updates")

    def _awaited_sources(self) -> dict[str, str]:
        marks = self._barrier.marks
        return self._unread_sources(marks) | (self._nodes if marks.is_before(Step.REGISTERED) else {})

    def _unread_sources(self, marks: Marks) -> dict[str, str]:
        applied = APPLIED, APPLIED_EGRESS
        stored = (*applied, DIRECTORY) if self._barrier.has_saved_state else applied if marks.is_original else ()
        kinds = {name: "".join(name.partition("/")[:2]) for name in marks.sources if marks.is_before(Step.READ, name)}
        found = {name: _REASONS.get(kind, "it has not been read") for name, kind in kinds.items() if kind not in stored}
        return found if stored else found | _describe_missing(marks)

    def _check_registration(self, request: RegisterNode) -> None:
        """Keep a node from losing a block, or taking that of a node that has yet to register."""
        if not self._barrier.is_before(Step.REGISTERED):
            return
        if is_label(request.name) and not request.runs_cilium:
            self._callers.add(request.name)
        if not (request.blocks or request.assigned or request.name in self._cache.nodes):
            raise Recovering
        for cidr in request.blocks:
            if self._cache.pool_of(cidr) is None:
                raise Unavailable(f"the pool of block {cidr}", "etcd has lost it; apply its CiliumPodIPPool again")

    async def _list(self, _: ListSources) -> Sources:
        if not self._barrier.is_recovering:
            with suppress(OutOfSpace):
                await self._mark_used()
        return Sources(None if self._barrier.is_recovering else _names_for_agents(self._barrier.marks))

    async def _skip(self, request: SkipSources) -> Empty:
        marks = self._barrier.marks
        known = self._awaited_sources() | dict.fromkeys(marks.sources)
        for name in request.names:
            if name not in known:
                text = f"no source {name!r}; the sources are: {', '.join([*known][:MAX_SHOWN]) or 'none'}"
                raise Refused(Problem(ProblemCode.NOT_FOUND, text, "names", name))
        for name in request.names:
            await self._barrier.mark(marks.history, Step.RETIRED, name)
            log.warning("an admin has declared that the source %s is gone", name)
        return Empty()


def _names_for_agents(marks: Marks) -> tuple[str, ...]:
    return tuple(sorted((*marks.sources, *marks.notes)))


def _describe_missing(marks: Marks) -> dict[str, str]:
    """Return the sources of the applied objects that etcd still lacks, each with the reason."""
    missing: dict[str, list[str]] = {}
    for kind, stored, previous in marks.list_missing():
        if marks.is_before(Step.RETIRED, source := source_of(kind)):
            missing.setdefault(source, []).append(f"{kind} ({previous - stored:,} of {previous:,})")
    return {
        source: f"etcd lacks objects that were applied with cilia: {', '.join(kinds)}; "
        "apply them again, or restore a backup"
        for source, kinds in missing.items()
    }


def _is_rewritten(marks: Marks) -> bool:
    return all(marks.has(Step.REWRITTEN, each) for each in RESTORING_ROLES)


@dataclass(frozen=True, slots=True)
class AbsentNodes:
    """Writes :attr:`~cilia.contracts.tables.Node.is_absent`, on the leader."""

    bus: Bus
    etcd: Etcd
    keys: Keys
    cache: IpamCache
    barrier: Barrier

    async def run(self) -> None:
        """Poll the absent nodes, and record those that have returned, until cancelled."""
        while True:
            while not self.cache.absent:
                await self.cache.has_absent.wait()
            await self.barrier.wait_for(Step.REGISTERED)
            history = self.barrier.marks.history
            try:
                await self.store(history, await self._find_returned(history), is_absent=False)
            except Unavailable as error:
                log.warning("failed to record the absent nodes that have returned, will retry: %s", error)
            await asyncio.sleep(max(ABSENT_POLL_SECONDS, len(self.cache.absent) / POLLS_PER_SECOND))

    async def store(self, history: int, nodes: Iterable[NodeName], *, is_absent: bool) -> None:
        """Write the rows of some nodes.

        Raises:
            Unavailable: etcd does not respond, or is not in ``history`` any more.
        """
        names = sorted(nodes)
        for first in range(0, len(names), WRITES_PER_BATCH):
            some = names[first : first + WRITES_PER_BATCH]
            await asyncio.gather(*(self._store_row(history, each, is_absent) for each in some))

    async def _find_returned(self, history: int) -> list[NodeName]:
        fanout = Fanout(self.bus, AGENT_RECOVERY, AskRecovery(history))
        outcomes = await fanout.gather(sorted(self.cache.absent), RESPONSE_SECONDS)
        return [node for node, each in outcomes.items() if isinstance(each, NodeRecovery) and not each.pending]

    async def _store_row(self, history: int, node: NodeName, is_absent: bool) -> None:
        while found := await self.etcd.get(self.keys.node(node)):
            if history != self.etcd.history:
                raise Recovering
            write = put(found.key, msgspec.json.encode(replace(read_node(found.value), is_absent=is_absent)))
            if (await self.etcd.txn(Txn((unchanged(found.key, found.mod_revision),), (write,)))).succeeded:
                if is_absent:
                    log.warning("node %s is absent: its agent has not published its pods; keeping its blocks", node)
                else:
                    log.info("node %s has published its pods in the rebuilt etcd", node)
                return
