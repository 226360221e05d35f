"""Moves running pods to other identities when a criterion begins or ceases to count.

::

    allocate    the pod's new labels get an identity
    announce    the pod's row names it as the *twin*, so that rules by address match it too
    wait        all nodes whose policies select that identity program it next to the old one
    move        the pod's agent republishes the pod and switches it; the old identity is the twin
    confirm     the agent republishes the pod again, and the row has no twin any more

A policy change waits for the moves before it is stored, so both identities have the same rules
while a pod moves. A criterion outlasts its last selector for the same reason. The leader derives
the work from the endpoints' rows, and reports it in :class:`~.pod_criteria.Relabelling`.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.agent import AGENT_ENDPOINT_GET, AGENT_ENDPOINT_REPUBLISH, EndpointReference
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical, from_canonical, named_port_labels, parse_labels
from cilia.contracts.mesh import cluster_of
from cilia.contracts.pod_criteria import (
    ANY_CRITERION,
    PendingPods,
    PodCriterion,
    Relabelling,
    counted_keys,
    relabelling_key,
)
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Etcd, Txn, delete, put, unchanged
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.relabelling import read_relabelling
from services.identity.allocator import Allocator
from services.identity.labeller import Labeller, given_labels, omitted_labels

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 64
"""Maximum number of pods that are moved concurrently."""
MAX_PER_NODE: Final = 8
KEYS_PER_TXN: Final = 100
MAX_LISTED_NODES: Final = 3
MAX_PENDING: Final = 1000
"""Maximum number of criteria that the record lists, because it must fit into one etcd value."""
RESPONSE_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = 0.01
OVERDUE_SECONDS: Final = 30.0
"""Time after which a node that makes no progress is treated like a stale one."""


@dataclass(slots=True)
class _NodeWork:
    """The moves of one node's pods.

    Attributes:
        stuck_since: When an attempt first failed since the last progress. Waiting for a turn is no
            failure.
        outdated: The number of its pods that are to be moved.
    """

    stuck_since: float = inf
    outdated: int = 0
    lacking: frozenset[PodCriterion] = frozenset()
    is_running: bool = False

    @property
    def is_overdue(self) -> bool:
        """Whether the node has made no progress for a long time."""
        return _now() - self.stuck_since > OVERDUE_SECONDS

    def record_failure(self) -> None:
        """Note that an attempt has left a pod out of date."""
        self.stuck_since = min(self.stuck_since, _now())


class Relabeller:
    """The leader's loop.

    Args:
        rules: The setting ``labels``.
        linger_seconds: Time for which a criterion counts after its last use or reservation.
    """

    def __init__(
        self, bus: Bus, allocator: Allocator, barrier: Barrier, *, rules: tuple[str, ...], linger_seconds: float
    ) -> None:
        self._bus, self._allocator, self._barrier = bus, allocator, barrier
        self._etcd, self._keys, self._cache = allocator.etcd, allocator.keys, allocator.cache
        self._rules, self._linger_seconds = rules, linger_seconds
        self._work: dict[NodeName, _NodeWork] = {}
        self._changed_nodes: set[str] = set()
        self._announced: set[str] = set()
        """Canonical labels whose identity the nodes have programmed."""
        self._unused_since: dict[tuple[PodCriterion, Revision], float] = {}
        self._wakeup, self._slots = Wakeup(), asyncio.Semaphore(MAX_CONCURRENT)

    async def run(self) -> None:
        """Move pods and report the progress after each change, until cancelled.

        Raises:
            Unavailable: etcd does not respond.
        """
        self._work, self._unused_since = {}, {}
        self._cache.on_pod_change = self._on_change
        try:
            async with asyncio.TaskGroup() as group:
                await self._follow(group)
        except* Unavailable as errors:
            raise errors.exceptions[0] from None
        finally:
            self._cache.on_pod_change = None

    async def _follow(self, group: asyncio.TaskGroup) -> None:
        seen: Labeller | None = None
        while True:
            await self._barrier.wait_for()  # until then, etcd may lack selectors
            criteria, time_slice = self._cache.criteria, TimeSlice()
            revision = max(criteria.held.values(), default=Revision(0))
            if criteria.labeller is not seen:
                seen = criteria.labeller
                self._changed_nodes.update(self._cache.endpoints.nodes)
            idle = (node for node, work in self._work.items() if not work.is_running)
            nodes, self._changed_nodes = self._changed_nodes.union(idle), set()
            for node in map(NodeName, nodes):
                self._examine(node, group)
                await time_slice.maybe_yield()
            if criteria.labeller is seen and criteria is self._cache.criteria:
                await self._report(revision)
                await self._maintain_holds()
                await asyncio.sleep(min(PAUSE_SECONDS * (1 + len(self._work) / 10), RETRY_SECONDS))
                await self._wakeup.wait(RETRY_SECONDS if self._work or criteria.held else None)

    def _on_change(self, row: Endpoint | None) -> None:
        if row is None:
            self._wakeup.set()
        elif row.node in self._work or self._find_lacking(row) is not None:
            self._changed_nodes.add(row.node)
            self._wakeup.set()

    def _find_lacking(self, row: Endpoint) -> frozenset[PodCriterion] | None:
        criteria = self._cache.criteria
        if cluster_of(row.node):  # its own cluster moves it
            return frozenset(filter(criteria.covers_mesh, criteria.labeller.find_remote_lacking(row))) or None
        if (identity := self._cache.identities.get(row.identity)) is None:
            return None
        try:
            lacking = criteria.labeller.find_lacking(row, identity)
            if lacking is None and row.twin_identity:
                return criteria.labeller.find_unswitched(row, identity, self._cache.labels_of(row.twin_identity))
        except ValueError:  # no component writes such labels, and the pod's next row replaces them
            return None
        return lacking

    def _find_outdated(self, node: NodeName) -> dict[Endpoint, frozenset[PodCriterion]]:
        found = ((row, self._find_lacking(row)) for row in self._cache.endpoints.on_node(node))
        return {row: lacking for row, lacking in found if lacking is not None}

    def _examine(self, node: NodeName, group: asyncio.TaskGroup) -> None:
        """Update what a node's pods lack, and begin to move them."""
        outdated, work = self._find_outdated(node), self._work.get(node)
        if not (outdated or (work and work.is_running)):
            self._work.pop(node, None)
            return
        work = self._work[node] = work or _NodeWork()
        if len(outdated) < work.outdated:
            work.stuck_since = inf
        work.outdated, work.lacking = len(outdated), frozenset[PodCriterion]().union(*outdated.values())
        if cluster_of(node) or node in self._cache.stale:
            work.record_failure()
        elif not work.is_running:
            work.is_running = True
            group.create_task(self._move_pods(node, work))

    async def _move_pods(self, node: NodeName, work: _NodeWork) -> None:
        """Try once to move a node's pods. Pause while some of them are still out of date."""
        outdated = [*self._find_outdated(node).items()]
        for first in range(0, len(outdated), MAX_PER_NODE):
            if node not in self._cache.stale:
                some = outdated[first : first + MAX_PER_NODE]
                await asyncio.gather(*(self._move(row, work, bool(lacking)) for row, lacking in some))
        seconds, tried = PAUSE_SECONDS, {row.id for row, _ in outdated}
        while seconds < RETRY_SECONDS and any(row.id in tried for row in self._find_outdated(node)):
            await asyncio.sleep(seconds)
            seconds *= 2
        if seconds >= RETRY_SECONDS:
            work.record_failure()
        work.is_running = False
        self._wakeup.set()

    async def _move(self, row: Endpoint, work: _NodeWork, is_needed: bool) -> None:
        """Try to move one pod.

        Args:
            is_needed: A selector needs the move, which therefore does not wait for ever.
        """
        try:
            async with self._slots:
                full = await self._read_labels(row)
                labeller = self._cache.criteria.labeller
                kept = labeller.with_networks(labeller.filter.identity_labels(parse_labels(full)), row)
                labels = canonical(kept | named_port_labels(row.named_ports))
                is_other = labels != self._cache.identities.get(row.identity)
                if is_other and labels not in self._announced:
                    row = await self._announce(row, labels, work, is_needed)
                if row.is_on_cilium:  # it has no agent
                    identity, _ = await self._allocator.reserve(labels)
                    moved = replace(row, identity=identity, omitted_labels=omitted_labels(full, kept))
                    await self._rewrite(row, replace(moved, twin_identity=Identity(0)))
                    return
                for _ in range(2 if is_other else 1):
                    request = EndpointReference(row.id)
                    await self._bus.call_node(row.node, AGENT_ENDPOINT_REPUBLISH, request, timeout=RESPONSE_SECONDS)
        except (ValueError, Refused, Unavailable) as error:
            log.info("failed to give pod %s/%s its new identity, will retry: %s", row.namespace, row.name, error)
            work.record_failure()

    async def _read_labels(self, row: Endpoint) -> Sequence[str]:
        """Return all labels of a pod."""
        if row.omitted_labels is None and not row.is_on_cilium:
            return (await self._bus.call_node(row.node, AGENT_ENDPOINT_GET, EndpointReference(row.id))).labels
        own = given_labels(from_canonical(self._cache.labels_of(row.identity)))
        return (*map(str, own), *(row.omitted_labels or ()))

    async def _announce(self, row: Endpoint, labels: str, work: _NodeWork, is_needed: bool) -> Endpoint:
        """Allocate an identity, and wait for the nodes that would otherwise drop its packets.

        Returns:
            The pod's row with that identity as its twin.

        Raises:
            Refused, Unavailable: No identity is free, or the pod must not move yet.
        """
        identity, revision = await self._allocator.reserve(labels)
        if (announced := replace(row, twin_identity=identity)) != row:
            revision = await self._rewrite(row, announced)
        known = await self._bus.call(POLICY_KNOWN, WaitKnown(identity, revision))
        is_hopeless = self._cache.stale.issuperset(known.stragglers) or work.is_overdue
        if known.complete:
            self._announced.add(labels)
        elif not (is_needed and known.stragglers and is_hopeless):
            raise Unavailable(", ".join(known.stragglers) or "policy", "the new identity is not applied there yet")
        return announced

    async def _rewrite(self, old: Endpoint, new: Endpoint) -> Revision:
        """Replace a pod's row, or raise Unavailable if it has changed."""
        key = self._keys.endpoint(old.node, old.id)
        record = await self._etcd.get(key)
        if record and msgspec.json.decode(record.value, type=Endpoint) == old:
            write = put(key, msgspec.json.encode(new))
            if (outcome := await self._etcd.txn(Txn((unchanged(key, record.mod_revision),), (write,)))).succeeded:
                return Revision(outcome.revision)
        raise Unavailable("identity", "the pod has changed in the meantime")

    async def _report(self, revision: Revision) -> None:
        nodes = defaultdict[str, list[NodeName]](list)
        overdue = {node for node, work in self._work.items() if work.is_overdue}
        overdue |= self._cache.stale
        for node in sorted(self._work, key=lambda node: (node in overdue, node)):
            lacking = {*map(str, self._work[node].lacking)}
            for text in lacking if len(nodes) + len(lacking) <= MAX_PENDING or not lacking else (ANY_CRITERION,):
                nodes[text].append(node)
        pending = {
            text: PendingPods(tuple(some[:MAX_LISTED_NODES]), is_overdue=some[0] in overdue)
            for text, some in nodes.items()
        }
        if not any(work.is_running for work in self._work.values()):
            self._announced.clear()
        record = Relabelling(self._rules, revision, pending, self._cache.criteria.shared)
        if record != self._cache.criteria.stored:
            await self._etcd.txn(Txn((), (put(relabelling_key(self._keys), msgspec.json.encode(record)),)))

    async def _maintain_holds(self) -> None:
        """Give each used criterion a key, and delete the keys that have been unused for long."""
        criteria, now = self._cache.criteria, _now()
        used, before = criteria.used, self._unused_since
        self._unused_since = {hold: before.get(hold, now) for hold in criteria.held.items() if hold[0] not in used}
        await hold_criteria(self._allocator, used - criteria.held.keys())
        for (criterion, revision), since in self._unused_since.items():
            if now - since > self._linger_seconds:
                key = counted_keys(self._keys) + str(criterion)
                await self._etcd.txn(Txn((unchanged(key, revision),), (delete(key),)))


async def store_rules(etcd: Etcd, keys: Keys, rules: tuple[str, ...]) -> None:
    """Record changed label rules before this replica uses them, because it may not lead yet."""
    key = relabelling_key(keys)
    try:
        if (record := await read_relabelling(etcd, keys)).rules != rules:
            await etcd.txn(Txn((), (put(key, msgspec.json.encode(replace(record, rules=rules))),)))
    except Unavailable as error:
        log.warning("failed to record the setting 'labels' in etcd, so the leader will: %s", error)


async def hold_criteria(allocator: Allocator, criteria: Iterable[PodCriterion]) -> Revision:
    """Make criteria count for a while. Return the revision of the last key; 0 if there is none."""
    writes, revision = [put(counted_keys(allocator.keys) + str(each), b"") for each in criteria], 0
    for first in range(0, len(writes), KEYS_PER_TXN):
        revision = (await allocator.etcd.txn(Txn((), writes[first : first + KEYS_PER_TXN]))).revision
    return Revision(revision)


def _now() -> float:
    return asyncio.get_running_loop().time()
