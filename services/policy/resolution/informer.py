"""Watches etcd, and recomputes the policy map entries that agents receive.

The entries depend on the policies, identities, endpoints and Services in etcd, and no other task
writes them. Each etcd revision becomes one update of the published tables ``policies`` and
``resolved``. That update is identical on every replica.

For remote clusters, only identities are watched, because their labels contain everything that a
rule can match. Remote pod churn therefore costs nothing, and a policy change never waits for remote
nodes.
"""

import time
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import filterfalse, groupby, islice
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.explanations import Explained, ExplainFlow, Side
from cilia.contracts.gateway_denials import backends_keys
from cilia.contracts.gateway_secrets import access_keys
from cilia.contracts.host_policy import is_host_version
from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import address_keys
from cilia.contracts.policy_edits import MAX_IDENTITIES, EditsListed, ListEdits
from cilia.contracts.principals import Role
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import ONE_SHARD, Node, PolicyEntry, PolicyObject, SubjectKey, policy_name
from cilia.model.policy.explain.flow_ends import ENTITIES
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.store.kvstore import Changes, Etcd, Reset
from cilia.store.replica.informer import BaseInformer
from cilia.store.replica.marks import Step
from cilia.store.replica.mirror import Mirror
from cilia.store.replica.unreadable import Unreadable
from cilia.table.publisher import TablePublisher
from services.policy.hosts.cache import HostCache
from services.policy.realisation.ledger import RealisationLedger
from services.policy.resolution.engine_lock import EngineLock
from services.policy.resolution.events import (
    AddressEvent,
    CauseEvent,
    Event,
    IdentityEvent,
    LayoutEvent,
    PolicyEvent,
    identities_of,
    read_event,
    unreadable_event,
)
from services.policy.resolution.firewalls import KnownHosts
from services.policy.resolution.gateways import GatewayAccess, GatewayBackends
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.journal import Journal
from services.policy.resolution.layout import layout_key, shared_epoch
from services.policy.resolution.remotes import RemoteReader
from services.policy.resolution.resolver import EngineResolver
from services.policy.resolution.stored import StoredPolicy
from services.policy.resolution.subject_changes import ResolvedChanges

MAX_REPLACED: Final = 256
REVISIONS_PER_BATCH: Final = 256
"""Maximum number of revisions that are resolved before the engine is released for other work."""


@dataclass(kw_only=True, eq=False)
class PolicyInformer(BaseInformer):
    """Feeds etcd's changes to the engine, and the engine's results to the tables and the ledger."""

    subject = Role.POLICY
    reach_seconds = 5.0
    etcd: Etcd
    keys: Keys
    mirror: Mirror
    resolver: EngineResolver
    turns: EngineLock
    """Gives exclusive access to ``resolver``, ``nodes`` and ``resolved``, which change together."""
    nodes: IdentityNodes
    ledger: RealisationLedger
    policies: TablePublisher[str, PolicyObject]
    resolved: TablePublisher[SubjectKey, PolicyEntry]
    hosts: HostCache
    stored: dict[str, StoredPolicy] = field(default_factory=dict)
    """The policies received from etcd, by key. The dictionary is updated in place."""
    replaced: deque[PolicyObject] = field(default_factory=lambda: deque(maxlen=MAX_REPLACED))
    """The latest policies that were replaced or deleted. ``turns`` guards them."""
    journal: Journal = field(default_factory=Journal)
    unreadable: Unreadable = field(default_factory=Unreadable)
    gateways: GatewayAccess = field(default_factory=GatewayAccess)
    backends: GatewayBackends = field(default_factory=GatewayBackends)
    is_shared: bool = False
    """``resolved`` has the shared form. ``turns`` guards this."""

    def _watch(self) -> AsyncIterator[Reset | Changes]:
        keys = self.keys
        prefixes = (
            *keys.policy_prefixes,
            keys.policy_cause,
            keys.identities,
            keys.endpoints,
            keys.nodes,
            keys.services,
            keys.pools,
            keys.remotes,
            keys.remote_identities,
            address_keys(keys),
            layout_key(keys),
            access_keys(keys),
            backends_keys(keys),
            keys.secrets_version,
            keys.node_labels,
            keys.stale,
            keys.hosts.root,
        )
        return self.mirror.follow(prefixes, self.hosts.live_rows)

    async def _apply(self, step: Reset | Changes) -> None:
        """Apply a step. Assignments come last, so that their versions are already resolved."""
        await self._apply_to_engine(step)
        for node in await self.hosts.apply(step, self._row_of, self.mirror.epoch):
            self.ledger.hosts.put(node, self.hosts.enforced(node), step.revision)

    def _row_of(self, key: str) -> PolicyObject | None:
        return self.stored[key].row if key in self.stored else None

    async def reach_hosts(self, revision: int) -> None:
        """Like :meth:`reach_in_time`, but also wait for ``hosts``, which follows the engine."""
        await self.reach_in_time(revision)
        await self.progressed.wait_until(lambda: self.hosts.revision >= revision)

    async def _apply_to_engine(self, step: Reset | Changes) -> None:
        if isinstance(step, Reset):
            await self._reload(step)
            self.gateways.apply(step, self.keys)
            self.backends.apply(step, self.keys)
            return
        self.gateways.apply(step, self.keys)
        self.backends.apply(step, self.keys)
        await self._apply_changes(step)
        for event in step.events:
            if event.key.startswith(self.keys.nodes):
                self._record_node(event.key, None if event.removed else event.record.value)
        released = f"{self.keys.history(Role.IPAM)}/{Step.RELEASED}"
        if any(event.key == released for event in step.events):  # no node has the recovered policy yet
            self.ledger.start(Revision(step.revision), newest=self.ledger.newest, nodes=self.nodes.nodes)

    def _record_node(self, key: str, value: bytes | None) -> None:
        row = self.unreadable.guard(key, partial(msgspec.json.decode, value, type=Node), None) if value else None
        name = NodeName(key.removeprefix(self.keys.nodes))
        self.ledger.record_absence(name, is_absent=bool(row and row.is_absent))
        self.backends.put_node(name, row)

    def named_prefixes(self) -> frozenset[str]:
        """Return the prefixes that stored policies name."""
        rows = self.policies.changelog.rows.get(ONE_SHARD, {}).values()
        return frozenset(prefix for row in rows for prefix in row.prefixes)

    def verdict_keys(self) -> tuple[str, ...]:
        """Return the keys that a verdict can name: those of policies and of Docker networks."""
        deleted = {key for each in self.hosts.stored.versions.values() for key in each.policies} - self.stored.keys()
        return *self.stored, *deleted, *self.resolver.current().networks.keys, *self.backends.verdict_keys

    async def explain(self, request: ExplainFlow) -> Explained:
        """Handle ``policy.explain``.

        Raises:
            Unavailable: This replica did not reach the requested revision in time.
        """
        await self.reach_in_time(request.at_least)
        reader = RemoteReader(self.etcd, self.keys, self.unreadable)
        nodes = await reader.read(self.keys.nodes, Node) if _may_mean_node(request) else ()
        remote = await reader.rows_for({request.source.name, request.destination.name})
        hosts: KnownHosts | None = {} if self.hosts.is_enabled else None

        def explain() -> Explained:
            explained = self.resolver.explain(request, nodes, remote, hosts=hosts)
            return msgspec.structs.replace(explained, revision=Revision(self.resolved.changelog.sequence))

        found = await self.turns.run(explain)
        if hosts:
            await self.reach_hosts(request.at_least)
            hosts.update({node: self.hosts.describe(node) for node in hosts if node in self.hosts.names})
            found = await self.turns.run(explain)
        return with_omissions(found, self.stored)

    async def edits(self, request: ListEdits) -> EditsListed:
        """Respond to ``policy.edits``."""
        await self.reach_in_time(Revision(request.at_least))
        return self.journal.page(request.after, self.resolved.changelog.sequence)

    async def _reload(self, step: Reset) -> None:
        self.unreadable.clear()
        node_rows = list(step.below(self.keys.nodes))
        nodes, stored = IdentityNodes(), dict[str, StoredPolicy]()
        is_shared = any(shared_epoch(each.value) == self.mirror.epoch for each in step.below(layout_key(self.keys)))

        def read() -> Iterator[Event]:
            for record in step.records:
                event = self._read(record.key, record.value)
                if isinstance(event, EndpointEvent):
                    nodes.apply_event(event)
                elif isinstance(event, PolicyEvent) and event.row is not None:
                    stored[event.key] = StoredPolicy(event.row, Revision(record.mod_revision))
                if event is not None:
                    yield event

        def load() -> None:
            self.resolver.clear()
            if is_shared:
                self.resolver.set_form(is_shared=True)
            self.resolver.load(read())
            if not is_shared:  # for the first forecast
                nodes.sum_weights_by_node({each: self.resolver.size(each) for each in nodes.counts})

        async with self.turns.lock:
            await self.turns.run_in_thread(load)
            self.is_shared = is_shared
            time_slice = TimeSlice()
            self.nodes.replace(nodes)
            await time_slice.maybe_yield()
            self.stored.clear()
            self.stored.update(stored)
            self.journal.reset(self.stored)
            await time_slice.maybe_yield()
            self.policies.reset({key: each.row for key, each in stored.items()}, step.revision, self.mirror.epoch)
            await time_slice.maybe_yield()
            self._reset_resolved(step.revision)
            newest = max((each.revision for each in stored.values()), default=Revision(0))
            self.ledger.start(Revision(step.revision), newest=newest, nodes=self.nodes.nodes)
            self.ledger.absent.clear()
            self.backends.forget_nodes()
            for record in node_rows:
                self._record_node(record.key, record.value)

    def _reset_resolved(self, revision: int) -> None:
        """Make all readers reload. The sign of the epoch tells them the form."""
        self.resolved.reset({}, revision, -self.mirror.epoch if self.is_shared else self.mirror.epoch)

    async def _apply_changes(self, step: Changes) -> None:
        revisions = groupby(step.events, key=lambda event: event.revision)
        read = (
            (revision, [self._read(event.key, None if event.removed else event.record.value) for event in some])
            for revision, some in revisions
        )
        time_slice = TimeSlice()
        while some := list(islice(read, REVISIONS_PER_BATCH)):
            batch = [
                (Revision(revision), [event for event in events if event is not None]) for revision, events in some
            ]
            stored_ns = time.time_ns()
            async with self.turns.lock:
                resolve = partial(self._resolve, [events for _, events in batch])
                is_quick = len(batch) == 1 and self.resolver.is_quick(batch[0][1])
                resolved = await self.turns.run_held(resolve, is_quick=is_quick)
                for (revision, events), changes in zip(batch, resolved, strict=True):
                    await self._commit(revision, events, changes, stored_ns)
                    self.revision = revision
                    await time_slice.maybe_yield()
            self.progressed.notify()
        self.policies.commit(step.revision, {})
        self.resolved.commit(step.revision, {})

    def _read(self, key: str, value: bytes | None) -> Event | None:
        event = self.unreadable.guard(key, partial(read_event, self.keys, key, value), None)
        return unreadable_event(self.keys, key) if event is None and key in self.unreadable else event

    def _resolve(self, batch: Sequence[Sequence[Event]]) -> list[ResolvedChanges]:
        resolved = []
        for events in batch:
            if layout := _layout_in(events):
                self.resolver.set_form(is_shared=layout.shared_epoch == self.mirror.epoch)
            resolved.append(self.resolver.apply_events(events))
        return resolved

    async def _commit(
        self, revision: Revision, events: Sequence[Event], resolved: ResolvedChanges, stored_ns: int
    ) -> None:
        time_slice, policies = TimeSlice(), self._index_events(events)
        if resolved.subjects:
            self.backends.touch()
        self.backends.note(events)
        if policies:
            self.journal.record(revision, policies, self.stored, _edited_identities(resolved))
        for key, row in policies.items():
            if key in self.stored:
                self.replaced.append(self.stored[key].row)
            if row is None:
                self.stored.pop(key, None)
            else:
                self.stored[key] = StoredPolicy(row, revision)
        cause = next((event.cause for event in events if isinstance(event, CauseEvent)), None)
        traceparent = cause.traceparent if cause is not None else ""
        if policies:
            accepted_ns = cause.accepted_ns if cause is not None else stored_ns
            self.ledger.record_change(
                revision, resolved.subjects, accepted_ns, stored_ns, traceparent, layered=resolved.layered
            )
        elif resolved.subjects:
            by_pods = not any(isinstance(event, IdentityEvent) for event in events)
            self.ledger.record_identity_change(
                revision,
                identities_of(events),
                resolved.subjects,
                stored_ns,
                is_by_pods=by_pods,
                layered=resolved.layered,
            )
        if resolved.subjects:
            self.ledger.cautions.record(revision, resolved.shift)
            self.resolved.changelog.caution = self.ledger.cautions.latest
        await time_slice.maybe_yield()
        if layout := _layout_in(events):
            was_shared, self.is_shared = self.is_shared, layout.shared_epoch == self.mirror.epoch
            if layout.requires_reload or was_shared != self.is_shared:
                self._reset_resolved(revision)
        outside = any(map(_changes_prefixes, events))
        self.resolved.commit(
            revision,
            {key: row for key, row in resolved.rows.items() if row is not None},
            [key for key, row in resolved.rows.items() if row is None],
            packed=resolved.packed,
            traceparent=traceparent,
            together=bool(policies) or outside,
            announce=outside,
        )
        upserts = {key: row for key, row in policies.items() if row is not None}
        self.policies.commit(revision, upserts, policies.keys() - upserts.keys(), traceparent=traceparent)

    def _index_events(self, events: Iterable[Event]) -> dict[str, PolicyObject | None]:
        """Update the index of endpoints by node, and return the changed policies."""
        policies: dict[str, PolicyObject | None] = {}
        for event in events:
            match event:
                case PolicyEvent(key, row):
                    policies[key] = row
                case EndpointEvent(_, pod):
                    running = self.nodes.counts
                    count, is_first = len(running), pod is not None and pod.identity not in running
                    if self.nodes.apply_event(event):
                        self.ledger.forget_node(event.key.node)
                    if is_first or len(running) < count:  # only identities with pods are backends
                        self.backends.touch()
        return policies


def _layout_in(events: Iterable[Event]) -> LayoutEvent | None:
    return next((event for event in events if isinstance(event, LayoutEvent)), None)


def _edited_identities(resolved: ResolvedChanges) -> list[Identity] | None:
    """Return the identities that a change affects; None if they exceed the journal's limit."""
    if len(resolved.layered) > MAX_IDENTITIES:
        return None
    subjects = filterfalse(is_host_version, (resolved.subjects - {SHARED_RULES}) | resolved.layered)
    return [*filterfalse(is_shared_set, subjects)]


def _may_mean_node(request: ExplainFlow) -> bool:
    """Return True if the source or destination is an address or bare name, which may be a node."""
    names = (request.source.name, request.destination.name)
    return any(name and "/" not in name and not name.isdigit() and name not in ENTITIES for name in names)


def _changes_prefixes(event: Event) -> bool:
    """Return True if the prefixes table changes. Agents then wait for that revision's policy."""
    return isinstance(event, AddressEvent) or (isinstance(event, IdentityEvent) and event.identity >= PREFIX_SCOPE)


def with_omissions(explained: Explained, stored: Mapping[str, StoredPolicy]) -> Explained:
    """Add a note for each deciding or isolating policy that replaces a refused one."""

    def annotate(side: Side) -> Side:
        keys = sorted({*side.isolated_by, *(each.policy for each in side.rules)} & stored.keys())
        marks = ((key, read_annotation(stored[key].row.document, LEFT_OUT)) for key in keys)
        notes = (f"{policy_name(key)} is partly enforced: {text}" for key, text in marks if text)
        return replace(side, notes=(*side.notes, *notes))

    return replace(explained, egress=annotate(explained.egress), ingress=annotate(explained.ingress))
