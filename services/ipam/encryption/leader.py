"""Enables or disables WireGuard encryption, or rotates its keys, one cluster-wide step at a time.

A record in etcd, the *plan*, holds the desired encryption state and the current step towards it.
The leader of the ipam component starts the next step when the nodes have acknowledged the current
one, and reports which nodes it is waiting for. Acknowledgements are kept in memory, so a new leader
polls the agents again. Before a step that moves traffic, all nodes must also pass a *trial*, in
which they send probes along the new path.

A new node cannot miss a step, because the plan and the node list come from the same cache. A node
that is not in the cache yet registered after the plan was written, and received the plan when it
registered.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.calls import serve_alone
from cilia.contracts.encryption import (
    AGENT_ENCRYPTION_SYNC,
    IPAM_ENCRYPTION_STATUS,
    EncryptionStatus,
    NodeEncryption,
    Phase,
    Plan,
    Progress,
    Step,
    Straggler,
    SyncEncryption,
)
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of
from cilia.contracts.messages import Empty
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.diagnostics.metrics import Metrics, Series
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.runtime.text.lists import join_few
from cilia.store.kvstore import Compare
from services.ipam.cache import IpamCache
from services.ipam.encryption import lockstep, steps
from services.ipam.encryption.recovery import Recovery
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.store import PlanStore

log = logging.getLogger(__name__)

DRAIN_SECONDS: Final = 0.5
"""Time for packets in flight to arrive, before a step that would drop them."""
RETRY_SECONDS: Final = 2.0
BATCH_SECONDS: Final = 0.02
"""Pause after a wakeup, so that one pass over the nodes handles many acknowledgements."""
MAX_STRAGGLERS: Final = 100
MAX_NAMES: Final = 10
"""Maximum number of skipped nodes and clusters that the warning lists."""
PAUSED: Final = "the change of encryption continues when etcd's data has been read again; see 'cilia status'"
CONCURRENCY: Final = 256
"""Maximum concurrent requests to responsive agents. Other agents have a separate, equal limit."""
TIMEOUT_SECONDS: Final = 3.0
FIRST_BACKOFF_SECONDS: Final = 0.05
MAX_BACKOFF_SECONDS: Final = 2.0
MAX_SKIPPED_BACKOFF_SECONDS: Final = 10.0
MAX_REASON_LENGTH: Final = 500
PENDING: Final = "its agent has not applied the current encryption step yet"
PENDING_TRIAL: Final = "its agent has not probed the new path yet"


class Poller:
    """The acknowledgements of one version at a time, with one task for each lagging node."""

    def __init__(self, bus: Bus, cache: IpamCache, group: asyncio.TaskGroup) -> None:
        self._bus = bus
        self._cache = cache
        self._group = group
        self._plan = Plan()
        self._skipped: frozenset[str] = frozenset()
        self._tasks: dict[NodeName, asyncio.Task[None]] = {}
        self._semaphore = asyncio.Semaphore(CONCURRENCY)
        self._slow_semaphore = asyncio.Semaphore(CONCURRENCY)
        self.lagging: dict[NodeName, str] = {}
        """The polled nodes that have not acknowledged, with the reason."""
        self.trial: Step | None = None
        """The step whose path the nodes must probe before they count as having acknowledged."""
        self.blocked: set[NodeName] = set()
        """The lagging nodes whose probes have failed."""
        self._was_blocked = False

    def poll(self, plan: Plan, nodes: Set[NodeName], trial: Step | None = None) -> None:
        """Poll exactly these nodes. An acknowledgement counts until the version or trial changes.

        All nodes repeat a trial that had failed, because the user has changed firewalls since.
        """
        is_repaired = self._was_blocked and self.lagging.keys() <= self._skipped
        is_same = (plan.version, trial) == (self._plan.version, self.trial) and not is_repaired
        self._was_blocked &= is_same
        for name in self._tasks.keys() - (nodes if is_same else set()):
            self.blocked.discard(name)
            self._tasks.pop(name).cancel()
            self.lagging.pop(name, None)
        self._plan, self._skipped, self.trial = plan, frozenset(plan.skipped), trial
        for name in nodes - self._tasks.keys():
            self.lagging[name] = PENDING if trial is None else PENDING_TRIAL
            self._tasks[name] = self._group.create_task(self._sync(name))

    async def _sync(self, name: NodeName) -> None:
        is_slow = name in self._skipped or name in self._cache.stale
        max_delay = MAX_SKIPPED_BACKOFF_SECONDS if name in self._skipped else MAX_BACKOFF_SECONDS
        backoff = Backoff(FIRST_BACKOFF_SECONDS, max_delay)
        while True:
            is_blocked = False
            async with self._slow_semaphore if is_slow else self._semaphore:
                try:
                    state = await self._request_sync(name)
                    reason = await self._find_wait_reason(name, state)
                    is_blocked = bool(state and state.trial and state.trial.is_blocked)
                except Unavailable as error:
                    reason, is_slow = f"its agent does not respond: {error.reason}", True
                except (Refused, ValueError) as error:
                    reason = f"its agent failed to apply the current encryption step: {error}"
            (self.blocked.add if is_blocked else self.blocked.discard)(name)
            self._was_blocked |= is_blocked
            if not reason:
                break
            self.lagging[name] = reason[:MAX_REASON_LENGTH]
            await backoff.sleep()
        del self.lagging[name]
        self._cache.encryption.changed.set()

    async def _find_wait_reason(self, name: NodeName, state: NodeEncryption | None) -> str:
        """Return why the leader must wait for a node; empty if it need not."""
        if state is None:
            return "" if self._has_nothing_to_disable(name) else "its agent is not running, or not connected to NATS"
        if state.version == self._plan.version:
            return state.trial.problem if state.trial else ""
        if self._plan.step.phase is not Phase.OFF and self._has_nothing_to_disable(name):
            return ""
        return state.waiting or PENDING

    async def _request_sync(self, name: NodeName) -> NodeEncryption | None:
        request = SyncEncryption(self._plan.version, None if name in self._skipped else self.trial)
        try:
            return await self._bus.call_node(name, AGENT_ENCRYPTION_SYNC, request, timeout=TIMEOUT_SECONDS)
        except NoResponders:
            return None

    def _has_nothing_to_disable(self, name: NodeName) -> bool:
        """Return True if the target is OFF and the node, having no key, encrypts no traffic."""
        row = self._cache.nodes.get(name)
        return self._plan.target.phase is Phase.OFF and not (row and row.wireguard)


@dataclass(slots=True, kw_only=True)
class EncryptionLeader:
    """Advances the plan. The leader runs it, and etcd checks ``leader_fence`` with each write."""

    bus: Bus
    store: PlanStore
    cache: IpamCache
    settings: Settings
    leader_fence: Compare
    recovery: Recovery
    is_recovering: Callable[[], bool] = bool
    """Returns True during a recovery of etcd, in which nodes and their keys may be missing."""
    _poller: Poller | None = None
    _blockers: list[Straggler] = field(default_factory=list)
    """Remote clusters and nodes without a key that delay the step after an acknowledged one."""

    async def run(self) -> None:
        """Serve ``encryption-status`` and take steps until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._poller = poller = Poller(self.bus, self.cache, group)
            group.create_task(serve_alone(self.bus, "ipam", IPAM_ENCRYPTION_STATUS.handled_by(self.status)))
            group.create_task(self.recovery.check_nodes_with_retry())
            try:
                while True:
                    try:
                        must_retry = await self._reconcile(poller)
                    except (Unavailable, Refused) as error:
                        log.warning("failed to update the cluster's encryption state, will retry: %s", error)
                        must_retry = True
                    await self.cache.encryption.changed.wait(RETRY_SECONDS if must_retry else None)
                    await asyncio.sleep(BATCH_SECONDS)
            finally:
                self._poller, self._blockers = None, []

    async def status(self, _: Empty) -> EncryptionStatus:
        """Report the plan as etcd has it, so that a user always sees their own change."""
        plan, _revision = await self.store.read()
        stragglers = sorted(self._stragglers(plan), key=lambda each: each.name)
        warnings = (*self.settings.warnings(plan), *lockstep.warnings(plan, self._remotes), *_skip_warnings(plan))
        warnings += (PAUSED,) if self._is_paused(plan) else ()
        shown = tuple(stragglers[:MAX_STRAGGLERS])
        return EncryptionStatus(plan, len(self.cache.nodes), len(stragglers), shown, warnings)

    def register_metrics(self, metrics: Metrics) -> None:
        """Add the gauges, which have a value only on the leader."""

        def age_seconds(since_ns: int) -> float:
            return max(0, self.store.stamp().now_ns - since_ns) / 1e9 if since_ns else 0.0

        def series(read: Callable[[Plan], float]) -> Series:
            plan = self.cache.encryption.plan
            return [] if plan is None or self._poller is None else [({}, read(plan))]

        metrics.gauges(
            "cilia_encryption_stragglers",
            "nodes and remote clusters that a change of encryption is waiting for",
            partial(series, lambda plan: len(self._stragglers(plan))),
        )
        metrics.gauges(
            "cilia_encryption_step_seconds",
            "duration of the current encryption step; 0 if no change is in progress",
            partial(series, lambda plan: 0.0 if plan.is_settled else age_seconds(plan.changed_ns)),
        )
        metrics.gauges(
            "cilia_encryption_key_age_seconds",
            "time since encryption was enabled or the latest key rotation began; 0 without encryption",
            partial(series, lambda plan: age_seconds(plan.keys_ns)),
        )

    @property
    def _remotes(self) -> lockstep.Remotes:
        progress = self.cache.encryption.progress
        return {each.name: progress.get(each.name, Progress()) for each in self.cache.remotes.values()}

    def _is_paused(self, plan: Plan) -> bool:
        return self.is_recovering() and not plan.is_settled

    def _stragglers(self, plan: Plan) -> list[Straggler]:
        if plan.is_settled or self._poller is None or self._is_paused(plan):
            return []
        poller, skipped = self._poller, set(plan.skipped)
        lagging = (Straggler(name, reason, name in poller.blocked) for name, reason in poller.lagging.items())
        awaited = lagging if plan.is_syncing or poller.trial else self._blockers
        return [each for each in awaited if each.name not in skipped]

    def _find_trial(self, plan: Plan) -> Step | None:
        """Return the next step if it moves traffic, and nothing but its trial delays it."""
        if plan.is_syncing or plan.is_settled or self._is_paused(plan):
            return None
        step = steps.next_step(plan, lockstep.leading_key_step(self._remotes))
        is_due = steps.moves_traffic(plan.step, step) and not lockstep.stragglers(plan, step, self._remotes)
        return step if is_due else None

    async def _reconcile(self, poller: Poller) -> bool:
        """Make at most one change of the plan. Return True to run again even without an event."""
        stored, revision = self.cache.encryption.plan, self.cache.encryption.revision
        if stored is None:
            poller.poll(Plan(), set())
            return False
        nodes, trial = self.cache.nodes.keys(), self._find_trial(stored)
        poller.poll(stored, nodes if stored.is_syncing or trial else nodes & set(stored.skipped), trial)
        is_paused = self._is_paused(stored)
        plan, self._blockers = await self._next_plan(stored, poller.lagging)
        if plan == stored:
            return is_paused or bool(self._blockers)  # the cache watches neither marks nor remote nodes
        is_written = await self.store.write(plan, revision, self.leader_fence)
        if is_written and plan.step != stored.step:
            log.info(
                "encryption: starting phase %s on all nodes (key rotation step %d)", plan.step.phase, plan.step.key_step
            )
        return not is_written

    async def _next_plan(self, stored: Plan, lagging: Mapping[NodeName, str]) -> tuple[Plan, list[Straggler]]:
        stamp = self.store.stamp()
        plan = lockstep.sync_with_remotes(self.settings.apply(stored, stamp), self._remotes, stamp)
        if not stored.version and self.settings.phase and self.cache.encryption.holders:
            return steps.replacement_plan(plan, stamp), []
        plan = steps.reverse_if_unwanted(plan, stamp)
        if plan != stored or self._is_paused(plan):
            return plan, []
        if plan.is_syncing:
            return steps.mark_acknowledged(plan) if lagging.keys() <= set(plan.skipped) else plan, []
        if plan.is_settled:
            own = Progress.of(plan)
            behind = {name for name, remote in self._remotes.items() if remote != own}
            skipped = tuple(name for name in plan.skipped if name in lagging or cluster_of(name) in behind)
            return replace(plan, skipped=skipped), []
        if not lagging.keys() <= set(plan.skipped):  # the trial has not passed
            return plan, []
        return await self._advance(plan, steps.next_step(plan, lockstep.leading_key_step(self._remotes)))

    async def _advance(self, plan: Plan, step: Step) -> tuple[Plan, list[Straggler]]:
        """Return the plan that begins ``step``, or the same plan and the reasons to wait."""
        if steps.stops_accepting(plan.step, step) and not lockstep.stragglers(plan, step, self._remotes):
            await asyncio.sleep(DRAIN_SECONDS)
        if clusters := lockstep.stragglers(plan, step, self._remotes):
            return plan, clusters
        begun = steps.begin(plan, step, self.store.stamp())
        if not steps.needs_keys(plan.step, step):
            return begun, []
        # A newly connected cluster may be so far ahead that it has no device in this slot.
        remotes = lockstep.awaited_clusters(plan, self._remotes).items()
        keys = await self.store.read_keys(plan, (name for name, each in remotes if step.slots[-1] in each.step.slots))
        return plan if keys.missing else replace(begun, revisions=keys.revisions), keys.missing


def _skip_warnings(plan: Plan) -> Iterator[str]:
    if plan.skipped:
        yield (
            f"the change of encryption skipped {join_few(plan.skipped, MAX_NAMES)}: "
            "their pods may be unreachable until they catch up"
        )
