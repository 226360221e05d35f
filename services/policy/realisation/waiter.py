"""Lets clients wait until all affected nodes enforce a policy revision.

Agents send acknowledgements on their own, but an acknowledgement can be lost, or sent before this
replica started. Nodes that appear to be late are therefore polled.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Container, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import summarize_reasons, wait_seconds
from cilia.contracts.agent import AGENT_POLICY_WAIT, AwaitPolicy, PolicyEnforced, RuleNeeds
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement, Realised, WaitKnown, WaitRealised
from cilia.contracts.recovery import Checkpoint
from cilia.runtime.concurrency.notify import Broadcast, finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice, run_sliced
from cilia.runtime.errors import Failure
from cilia.store.kvstore import Restored
from cilia.store.replica.barrier import Recovering
from services.policy.realisation.ledger import RealisationLedger

log = logging.getLogger(__name__)

POLL_AFTER_SECONDS: Final = 0.5
"""A node is polled if it has not acknowledged within this time."""
POLL_TIMEOUT_SECONDS: Final = 2.0
MANY_NODES: Final = 64
"""If more nodes than this are late, they are polled only once acknowledgements stop arriving."""
RESTORE_POLL_SECONDS: Final = 0.1
"""Delay between two checks while this replica recovers from an etcd restore."""
POSTPONES: Final = "new permissions wait until the other nodes enforce the denials of the change"


@dataclass(frozen=True, slots=True)
class RevisionWaiter:
    """Handles ``policy.wait`` and ``policy.known``."""

    bus: Bus
    ledger: RealisationLedger
    reach: Callable[[Revision], Awaitable[None]]
    """Waits until this replica has resolved a revision."""
    confirm: Callable[[], Awaitable[object]]
    """Checks that etcd has not been restored from a backup since this replica read it."""
    verify: Callable[[NodeName, Checkpoint], Awaitable[None]]
    """Checks that etcd was not restored before this replica started."""
    progressed: Broadcast
    """Notified on resolved revisions and on acknowledgements."""
    _witnesses: dict[NodeName, Checkpoint] = field(default_factory=dict)
    """The unverified checkpoints of the nodes' first confirmations."""

    async def wait(self, request: WaitRealised, subjects: Container[Identity] | None = None) -> Realised:
        """Wait until all affected nodes enforce a revision. On timeout, return the stragglers.

        Args:
            subjects: If given, do not wait for a node that fails to enforce only other subjects.
        """
        revision = request.revision or self.ledger.newest
        excused, reasons = set[NodeName](), dict[NodeName, str]()

        def on_stuck(node: NodeName, response: PolicyEnforced) -> None:
            reasons[node] = first_obstacle(response, subjects)
            if not reasons[node] and node not in self.ledger.absent:
                excused.add(node)

        try:
            async with asyncio.timeout(wait_seconds(request.timeout_seconds)):
                await self.reach(revision)
                while True:
                    awaited = self.ledger.cautions.covering(revision)
                    if not (late := await self._find_late(awaited, excused)):
                        progress = await self.progress(revision, excused)
                        is_covered = self.ledger.cautions.covering(revision) <= awaited
                        if progress.complete and is_covered and await self._is_current():
                            return progress
                        late = list(progress.stragglers)
                    have_to_prove = not self.ledger.unproven.isdisjoint(late)
                    has_realised = partial(self.ledger.has_realised, revision=awaited)
                    if have_to_prove or not await self._wait_for_nodes(late, has_realised, POLL_AFTER_SECONDS):
                        await self._poll_nodes(late, awaited, on_stuck)
        except TimeoutError:
            progress = await self.progress(awaited := self.ledger.cautions.covering(revision), excused)
            known = {node: POSTPONES for node in progress.stragglers if self.ledger.postpones(node, awaited)}
            known |= {node: reasons[node] for node in progress.stragglers if reasons.get(node)}
            return replace(progress, revision=revision, complete=False, reasons=summarize_reasons(known))

    async def _find_late(self, revision: Revision, excused: Set[NodeName]) -> list[NodeName]:
        """Return the stragglers of :meth:`progress`, without the cost of describing all nodes."""
        late = await run_sliced(self.ledger.find_late_nodes(revision, excused), is_short=True)
        return sorted(late | (self.ledger.unproven - excused))

    async def stragglers(self, timeout_seconds: float) -> tuple[NodeName, ...]:
        """Return the nodes that lack the newest revision after a wait."""
        ledger, deadline = self.ledger, asyncio.get_running_loop().time() + timeout_seconds
        revision, time_slice = ledger.newest, TimeSlice(is_short=True)
        late = await self._find_late(revision, frozenset())
        is_proven = partial(ledger.is_confirmed, revision=revision)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while not await self._wait_for_nodes(late, is_proven, 0 if ledger.unproven else POLL_AFTER_SECONDS):
                    await self._poll_nodes(late, revision)
        await _remove_done(late, is_proven, time_slice)
        return tuple(late)

    async def _is_current(self) -> bool:
        """Return False if etcd was restored, so that this replica's revisions are invalid."""
        try:
            while self._witnesses:
                await self.verify(*(witness := next(iter(self._witnesses.items()))))
                self._witnesses.pop(witness[0], None)
            await self.confirm()
        except (Restored, Recovering) as error:
            log.info("failed to check whether the nodes enforce a policy change, will retry: %s", error)
            await asyncio.sleep(RESTORE_POLL_SECONDS)
            return False
        return True

    async def known(self, request: WaitKnown) -> Realised:
        """Wait until all nodes whose policy selects an identity have applied its last change.

        On timeout, return the stragglers.
        """
        knows_identity = partial(self.ledger.knows_identity, identity=request.identity)
        try:
            async with asyncio.timeout(wait_seconds(request.timeout_seconds)):
                await self.reach(request.revision)
                while not (
                    progress := await run_sliced(self.ledger.progress_of_identity(request.identity), is_short=True)
                ).complete:
                    late = list(progress.stragglers)
                    if self.ledger.set_holders.unknown.isdisjoint(late):
                        await self._wait_for_nodes(late, knows_identity, POLL_AFTER_SECONDS)
                    else:  # the other nodes' progress would extend the wait beyond a new pod's timeout
                        await finishes_within(POLL_AFTER_SECONDS, self._wait_for_nodes(late, knows_identity))
                        await _remove_done(late, knows_identity, TimeSlice(is_short=True))
                    if holders := self.ledger.set_holders.candidates.intersection(late):
                        self.ledger.set_holders.unknown -= holders  # a silent node delays one wait, not all
                        await self._poll_nodes(list(holders), progress.revision)
        except TimeoutError:
            progress = await run_sliced(self.ledger.progress_of_identity(request.identity), is_short=True)
        return progress

    async def progress(self, revision: Revision, excused: Set[NodeName] = frozenset()) -> Realised:
        """Return the nodes' progress. A node is a straggler until it confirms its initial state."""
        found = await run_sliced(self.ledger.progress(revision, excused), is_short=True)
        unproven = self.ledger.unproven - excused
        if not unproven:
            return found
        nodes = tuple(node for node in found.nodes if node.node not in unproven)
        stragglers = tuple(sorted(unproven.union(found.stragglers)))
        return replace(found, complete=False, nodes=nodes, stragglers=stragglers)

    async def _wait_for_nodes(
        self, late: list[NodeName], is_done: Callable[[NodeName], bool], timeout_seconds: float | None = None
    ) -> bool:
        """Wait for nodes, and take those that are done off the list. Return True if all are done.

        Unrelated updates do not extend the timeout, because a large cluster always has some.
        """
        time_slice = TimeSlice(is_short=True)
        while True:
            count = len(late)
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_seconds):
                    while late:
                        await self.progressed.wait_until(lambda: is_done(late[-1]))
                        late.pop()
                        await time_slice.maybe_yield()
            await _remove_done(late, is_done, time_slice)
            if not MANY_NODES < len(late) < count:
                return not late

    async def _poll_nodes(
        self,
        nodes: list[NodeName],
        revision: Revision,
        on_stuck: Callable[[NodeName, PolicyEnforced], None] | None = None,
    ) -> None:
        """Ask nodes whether they enforce all policy up to a revision."""
        revision, delay_seconds = max(revision, self.ledger.start_revision), 0.05
        postponed, unproven = dict(self.ledger.postponed), self.ledger.unproven

        def report(node: NodeName, outcome: PolicyEnforced | Failure) -> None:
            nonlocal delay_seconds
            if isinstance(outcome, PolicyEnforced) and self.ledger.postponed.get(node) is postponed.get(node):
                self.ledger.record_postponed(node, outcome.postponed)  # else an acknowledgement may be newer
            if isinstance(outcome, PolicyEnforced) and not outcome.obstacles:
                if node in unproven:
                    self._witnesses[node] = outcome.checkpoint
                self.ledger.record_confirmed(node, revision, time.time_ns())
            elif isinstance(outcome, PolicyEnforced) and on_stuck:
                on_stuck(node, outcome)
                delay_seconds = max(delay_seconds, POLL_AFTER_SECONDS / 2)
            else:
                log.debug("failed to confirm that node %s enforces policy revision %d: %s", node, revision, outcome)
                delay_seconds = POLL_AFTER_SECONDS

        request = AwaitPolicy(revision, POLL_TIMEOUT_SECONDS - POLL_AFTER_SECONDS, RuleNeeds())
        await Fanout(self.bus, AGENT_POLICY_WAIT, request).stream(nodes, POLL_TIMEOUT_SECONDS, report)
        await asyncio.sleep(delay_seconds)


def first_obstacle(response: PolicyEnforced, subjects: Container[Identity] | None) -> str:
    """Return an obstacle of one of the subjects (None: of any), or an empty string."""
    return next((text for each, text in response.obstacles.items() if subjects is None or each in subjects), "")


async def _remove_done(late: list[NodeName], is_done: Callable[[NodeName], bool], time_slice: TimeSlice) -> None:
    for place in reversed(range(len(late))):
        if is_done(late[place]):
            del late[place]
        await time_slice.maybe_yield()


async def receive_acknowledgements(
    bus: Bus, ledger: RealisationLedger, learn_capacity: Callable[[NodeName, int], None], progressed: Broadcast
) -> None:
    """Record the agents' enforced revisions and policy map capacities until cancelled.

    Every replica of the policy component receives them.
    """
    decoder, time_slice = msgspec.json.Decoder(Acknowledgement), TimeSlice(is_short=True)

    async def deliver(message: Msg) -> None:
        try:
            acknowledgement = decoder.decode(message.data)
            if message.subject != bus.subjects.ack(acknowledgement.node):
                log.warning(
                    "ignoring a policy acknowledgement on NATS subject %s, because it names another node, %r",
                    message.subject,
                    acknowledgement.node,
                )
                return
            ledger.acknowledge(acknowledgement)
        except (msgspec.DecodeError, OverflowError) as error:
            log.warning("ignoring an invalid policy acknowledgement on NATS subject %s: %s", message.subject, error)
            return
        learn_capacity(acknowledgement.node, acknowledgement.capacity)
        progressed.notify()
        await time_slice.maybe_yield()  # queued messages are delivered without a pause

    async with bus.subscribed(bus.subjects.ack(), deliver):
        await asyncio.Event().wait()
