"""Feeds etcd changes to the policy engine, and returns the policy map entries for the agents.

Before a policy change is stored, the engine applies it tentatively (a *trial*) to count the entries
that it needs. If that change is the next one to arrive from etcd, the result is reused instead of
being computed again.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.identities import PREFIX_SCOPE, PROVISIONAL_SCOPE, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import from_canonical
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.node_addresses import AddressLabels
from cilia.contracts.shared_rules import RULES_REFERENCE, SHARED_RULES
from cilia.contracts.tables import Node, PolicyEntry, PolicyKey, PolicyObject, SubjectKey
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine import events as engine
from cilia.model.policy.engine.combination import OwnRules, SharedRules
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.layer7 import capacity_problem, listeners_in, standalone_entries
from cilia.model.policy.engine.names import NameLists, names_by_spec, names_in
from cilia.model.policy.engine.node_criteria import API_SERVER
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import EVERYTHING, Policy, Prefix, parse_prefix
from cilia.model.policy.engine.selectors import Peer, make_peer
from cilia.model.policy.engine.service_peers import prefixes_behind
from cilia.model.policy.engine.shifts import Shift
from cilia.model.policy.explain.hosts import explain_with_hosts
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.model.policy.stored.directory import ClusterDirectory, RemoteRows
from cilia.model.policy.stored.identity_endpoints import EndpointEvent, IdentityEndpoints
from cilia.model.policy.stored.policies import put_policy, services_of
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import Refused
from services.policy.hosts.records import DocumentEvent, VersionContents, VersionEvent
from services.policy.resolution.dry_run import DesiredPolicies, EntryCounts, Extent
from services.policy.resolution.events import AddressEvent, CauseEvent, Event, IdentityEvent, PolicyEvent
from services.policy.resolution.firewalls import KnownHosts, find_firewalls
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.subject_changes import NO_CHANGES, Differences, ResolvedChanges, resolved_changes

FEW_SUBJECTS: Final = 64


@dataclass(slots=True)
class ResolverCounters:
    """Metrics of the engine's work on policy changes."""

    resolutions: int = counter("policy changes for which map entries were computed, in a dry run or for enforcement")
    trials_adopted: int = counter("policy changes that reused the map entries computed in their dry run")
    trials_dropped: int = counter("dry runs of policy changes that were discarded")


@dataclass(frozen=True, slots=True)
class DryRun:
    """A change that has been applied to the engine, but is not stored yet.

    Attributes:
        undo: The events that roll the trial back.
        differences: The policy map changes, by subject.
        sizes: The numbers of entries of those subjects.
        provisional: The trial uses provisional identities for some prefixes.
        layered: The subjects that its change of the shared rules may affect.
        shift: The permissions that it may grant or withdraw.
    """

    desired: DesiredPolicies
    undo: Sequence[engine.Event]
    differences: Differences
    sizes: EntryCounts
    provisional: bool
    layered: frozenset[Identity]
    shift: Shift


@dataclass(frozen=True, slots=True)
class Rows(Mapping[str, Mapping[SubjectKey, PolicyEntry]]):
    """Rows of RESOLVED by shard, as of etcd's state.

    The differences of trials are subtracted from the rows. Rolling the trials back instead could
    take seconds, and every new pod may request a snapshot.
    """

    current: Callable[[], Engine]
    trials: Callable[[], Sequence[DryRun]]

    def __getitem__(self, shard: str) -> Mapping[SubjectKey, PolicyEntry]:
        if not shard.isdecimal():
            raise KeyError(shard)
        subject = Identity(int(shard))
        return {SubjectKey(subject, key): entry for key, entry in self._published(subject).items()}

    def combined(self, subject: Identity) -> Mapping[PolicyKey, PolicyEntry]:
        """Return the entries that the agents program for a subject."""
        own = self._published(subject)
        return SharedRules(self._published(SHARED_RULES)).combine(OwnRules(own)) if RULES_REFERENCE in own else own

    def _published(self, subject: Identity) -> dict[PolicyKey, PolicyEntry]:
        tried = [dry_run.differences[subject] for dry_run in self.trials() if subject in dry_run.differences]
        try:
            state = dict(self.current().rows(subject))
        except KeyError:
            if not tried:
                raise
            state = {}
        for difference in reversed(tried):
            difference.revert(state)
        return state

    def __iter__(self) -> Iterator[str]:
        return map(str, self._subjects())

    def __len__(self) -> int:
        return len(self._subjects())

    def _subjects(self) -> set[Identity]:
        return {*self.current().shards}.union(*(each.differences for each in self.trials()))


class EngineResolver:
    """Feeds each revision to the policy engine, and returns the changes of the policy maps.

    Concurrent trials are stacked, and are reused if their etcd events arrive in the same order. Any
    other event rolls back all trials.

    A prefix without an identity, as in a dry run, gets a provisional one so that its entries are
    counted. Such a trial is never committed.
    """

    def __init__(self, parsed: ParseCache, options: Options) -> None:
        self._options = options
        self._parsed = parsed
        self.counters = ResolverCounters()
        self._engine, self._endpoints = Engine(options), IdentityEndpoints()
        self.clear()

    def clear(self) -> None:
        """Discard all state, before :meth:`load`."""
        old, self._engine = self._engine, Engine(self._options)
        old.discard()
        self._trials: list[DryRun] = []
        self._endpoints.clear()
        self._versions = VersionContents()
        self._addresses: dict[str, AddressLabels] = {}

    def set_form(self, *, is_shared: bool) -> None:
        """Switch to the shared or the flat form. All published rows may change."""
        if is_shared != self._engine.is_shared:
            self.without_trials().set_shared(is_shared)

    def has_api_server(self) -> bool:
        """Return True if any address belongs to the entity ``kube-apiserver``."""
        return any(API_SERVER in from_canonical(each.labels) for each in set(self._addresses.values()))

    def load(self, events: Iterable[Event]) -> None:
        """Load the complete state in one pass, without keeping the events in memory."""
        self._engine.load(self._translate(events))

    @property
    def rows(self) -> Rows:
        """Resolved policy by shard. Rows are built on demand from state that subjects share."""
        return Rows(self.current, lambda: self._trials)

    def current(self) -> Engine:
        """Return the engine for read-only use. It includes the changes of pending trials."""
        return self._engine

    def apply_events(self, events: Sequence[Event]) -> ResolvedChanges:
        """Apply one revision's events, and return the changes to resolved policy."""
        facts = [event for event in events if not isinstance(event, CauseEvent)]
        return self._resolve(facts) if facts else NO_CHANGES

    def is_quick(self, events: Sequence[Event]) -> bool:
        """Return True if :meth:`apply_events` only has to adopt a trial with few subjects."""
        trial = self._find_adoptable([event for event in events if not isinstance(event, CauseEvent)])
        return trial is not None and len(trial.differences) <= FEW_SUBJECTS

    def _find_adoptable(self, events: Sequence[Event]) -> DryRun | None:
        if not self._trials or (trial := self._trials[0]).provisional or len(trial.desired) != len(events):
            return None
        changed = {event.key: event.row for event in events if isinstance(event, PolicyEvent)}
        return trial if changed == trial.desired else None

    def _resolve(self, events: Sequence[Event]) -> ResolvedChanges:
        if trial := self._find_adoptable(events):
            del self._trials[0]
            self.counters.trials_adopted += 1
            return replace(resolved_changes(trial.differences, trial.layered), shift=trial.shift)
        changes = list(self._translate(events))
        if self._trials and any(map(self._may_affect_policy, changes)):
            self.without_trials()
        self.counters.resolutions += any(isinstance(event, PolicyEvent) for event in events)
        before = [self._engine.policy(event.key) for event in events if isinstance(event, PolicyEvent)]
        resolved = resolved_changes(*self._apply(changes))
        shift = self._find_shift(before)
        if resolved.subjects and any(isinstance(each, engine.ServiceChanged) for each in changes):
            shift.grants.add((EVERYTHING, True))  # toServices may select other pods
        return replace(resolved, shift=shift)

    def _find_shift(self, before: Iterable[Policy]) -> Shift:
        """Compare the previous versions of some policies with those in the engine."""
        shift = Shift()
        if self._engine.audit or self._engine.mode is Mode.NEVER:  # no rule denies, so no flow can leak
            return shift
        for old in before:
            if old.key == ENFORCEMENT_KEY:
                shift.add_unknown(EVERYTHING)
            shift.add_change(old.specs, self._engine.policy(old.key).specs)
        return shift

    def _apply(self, changes: Iterable[engine.Event]) -> tuple[Differences, frozenset[Identity]]:
        differences = self._engine.apply(changes)
        return differences, frozenset(self._engine.shared_subjects_changed if SHARED_RULES in differences else ())

    def _may_affect_policy(self, change: engine.Event) -> bool:
        """Return True if an event may alter resolved policy, with or without the pending trials.

        Most changes of Services do not. Most pod churn does not either, because the pods'
        identities already exist.
        """
        before = (event.policy for trial in self._trials for event in trial.undo if isinstance(event, engine.PolicyPut))
        if isinstance(change, engine.ServiceChanged):
            return bool(self._engine.services.affected_policies(change.key, change.part)) or any(
                each.services for each in before
            )
        if not isinstance(change, engine.EndpointsChanged) or self._engine.is_affected_by(change):
            return True
        return any(policy.has_ip_blocks for policy in before)

    @property
    def pending_dry_runs(self) -> list[DesiredPolicies]:
        """The changes of all pending trials, oldest first."""
        return [dry_run.desired for dry_run in self._trials]

    def size(self, subject: Identity) -> int:
        """Return a subject's number of entries, including all pending trials."""
        return self._engine.size(subject)

    def patterns_of(self, subject: Identity) -> NameLists:
        """Return a subject's lists of name patterns, including all pending trials."""
        return self._engine.names_of(subject)

    def prepare(self, part: DesiredPolicies) -> None:
        """Do the work for a part of a large change in advance; see :meth:`Engine.prepare`."""
        events = (self._put(key, row) for key, row in part.items())
        self._engine.prepare([each for each in events if isinstance(each, engine.PolicyPut | engine.PolicyRemoved)])

    def dry_run_sizes(self, desired: DesiredPolicies) -> EntryCounts:
        """Apply a change as a trial, which :meth:`apply_events` can reuse. Return its effect on map
        sizes.
        """
        return self._dry_run(desired).sizes

    def dry_run_cookies(self, desired: DesiredPolicies, subject: Identity) -> Counter[int]:
        """Return how many entries of a subject each policy would have, by cookie."""
        self._dry_run(desired)
        return Counter(entry.cookie for entry in self._engine.map_state(subject).values())

    def drop_dry_run(self, desired: DesiredPolicies) -> None:
        """Roll back a change's trial, if it has one, and all later trials."""
        place = self._find_dry_run(desired)
        if place is not None:
            self._roll_back_from(place)

    def _find_dry_run(self, desired: DesiredPolicies) -> int | None:
        return next((place for place, dry_run in enumerate(self._trials) if dry_run.desired == desired), None)

    def _dry_run(self, desired: DesiredPolicies) -> DryRun:
        place = self._find_dry_run(desired)
        if place is not None:
            return self._trials[place]
        provisional = list(self._identities_missing(desired))
        replaced = [self._engine.policy(key) for key in desired]
        undo: list[engine.Event] = [*map(engine.PolicyPut, replaced)]
        undo.append(engine.ModeSet(self._engine.mode, self._engine.audit, self._engine.home.peers))
        undo += (engine.IdentityRemoved(put.identity) for put in provisional)
        old_names = self._names_by_spec(desired)
        old_bound, had_names = self._engine.max_size_bound() if self._engine.is_shared else 0, self._has_names(desired)
        differences, layered = self._apply([*provisional, *(self._put(key, row) for key, row in desired.items())])
        self.counters.resolutions += 1
        new_names = self._names_by_spec(desired) - old_names
        if self._engine.is_shared:
            extent = Extent(
                layered.union(differences.keys() - {SHARED_RULES}),
                old_bound + self._engine.max_size_bound(),
                sum(map(self._engine.size, self._engine.shared_sets.numbers)),
                had_names or self._has_names(desired),
                frozenset(self._engine.layer7_policies.intersection(desired)),
            )
            sizes = EntryCounts({}, {}, {}, new_names, self._layer7_problem(desired, {}), extent=extent)
        else:
            after = {subject: self._engine.size(subject) for subject in differences}
            before = {subject: size - differences[subject].growth for subject, size in after.items()}
            problem = self._layer7_problem(desired, differences)
            sets_of = self._engine.shared_sets_of if self._engine.shared_sets.numbers else None
            sizes = EntryCounts(before, after, self._names_before(differences), new_names, problem, sets_of)
        dry_run = DryRun(
            dict(desired), undo, differences, sizes, bool(provisional), layered, self._find_shift(replaced)
        )
        self._trials.append(dry_run)
        return dry_run

    def _has_names(self, keys: Iterable[str]) -> bool:
        """Return True if some objects have name patterns, or can decide where others' apply."""
        return any(
            policy.key == ENFORCEMENT_KEY
            or policy.group is not None
            or any(rule.dns or rule.fqdns or rule.layer7 for spec in policy.specs for rule in spec.rules)
            for policy in map(self._engine.policy, keys)
        )

    def _layer7_problem(self, keys: Iterable[str], differences: Differences) -> tuple[str, str] | None:
        """Return a policy whose HTTP and TLS rules have just overflowed, and the reason."""
        changed = self._engine.layer7_policies.intersection(keys)
        if not changed:
            return None
        for policy in map(self._engine.policy, sorted(changed)):
            for spec in policy.specs:
                if problem := capacity_problem(frozenset(), listeners_in([standalone_entries(policy, spec)])):
                    return policy.key, problem
        for subject in {id(each): subject for subject, each in differences.items()}.values():
            changes, after = differences[subject].changes, self._engine.listeners_of(subject)
            old, new = listeners_in(each.before for each in changes), listeners_in(each.now for each in changes)
            blamed = changed.intersection(key for key, _ in self._engine.specs_of(subject))
            if blamed and (problem := capacity_problem((after - new) | old, after)):
                return min(blamed), f"{problem} (other policies for the same pods count too)"
        return None

    def _names_by_spec(self, keys: Iterable[str]) -> set[NameLists]:
        return {lists for key in keys for lists in names_by_spec(self._engine.policy(key))}

    def _names_before(self, differences: Differences) -> dict[Identity, NameLists]:
        """Return the previous name patterns of the subjects for which they have just changed."""
        shared: dict[int, NameLists] = {}
        for difference, subject in {id(each): subject for subject, each in differences.items()}.items():
            changes = differences[subject].changes
            old, new = names_in(each.before for each in changes), names_in(each.now for each in changes)
            if old != new:
                shared[difference] = (self.patterns_of(subject) - new) | old
        return {subject: shared[id(each)] for subject, each in differences.items() if id(each) in shared}

    def _identities_missing(self, desired: DesiredPolicies) -> Iterator[engine.IdentityPut]:
        """Yield provisional identities for the prefixes of a change that have none."""
        listed = prefixes_behind({each for row in desired.values() for each in services_of(row)}, self._engine.services)
        prefixes = sorted(listed | {prefix for row in desired.values() if row is not None for prefix in row.prefixes})
        if prefixes:
            there = {labels for identity, labels in self._engine.labels.items() if identity >= PREFIX_SCOPE}
            wanted = (labels_of_prefix(parse_prefix(prefix)) for prefix in prefixes)
            missing = (labels for labels in wanted if labels not in there)
            yield from map(engine.IdentityPut, map(Identity, count(PROVISIONAL_SCOPE)), missing)

    def without_trials(self) -> Engine:
        """Roll back all trials, and return the engine, which then matches etcd."""
        self._roll_back_from(0)
        return self._engine

    def _roll_back_from(self, first: int) -> None:
        """Roll back the trials from the newest down to the index ``first``."""
        while len(self._trials) > first:
            self._engine.apply(self._trials.pop().undo)
            self.counters.trials_dropped += 1

    def explain(
        self,
        request: ExplainFlow,
        nodes: Sequence[Node] = (),
        remote: RemoteRows | None = None,
        *,
        hosts: KnownHosts | None = None,
    ) -> Explained:
        """Explain why a flow is allowed or denied.

        Args:
            nodes: All nodes. They are needed only if an end of the flow may be a node.
            remote: The rows of remote clusters that an end of the flow may refer to.

        Raises:
            Refused: The source, the destination or the port is unknown.
        """
        engine = self.without_trials()
        directory = self._directory(nodes, remote)
        try:
            return explain_with_hosts(
                engine, request, directory, find_firewalls(engine, request, directory.nodes, hosts)
            )
        except PolicyError as error:
            raise Refused(Problem(ProblemCode.NOT_FOUND, str(error))) from error

    def find_pod(self, address: str) -> Identity:
        """Return the identity of the local pod with an address, or 0. This scans all endpoints."""
        rows = (row for row in self._endpoints.search(address) if address in (row.ipv4, row.ipv6))
        return next((row.identity for row in rows), Identity(0))

    def find_node(self, address: Prefix, *, is_node: bool) -> Peer | None:
        """Return a node or an API server as the pods of other nodes see it; None for all else."""
        if stored := self._addresses.get(str(address)):
            identity = Identity(Reserved.REMOTE_NODE if is_node else Reserved.KUBE_APISERVER)
            return make_peer(identity, from_canonical(stored.labels), named=self._engine.named)
        return self._engine.peer(Identity(Reserved.REMOTE_NODE)) if is_node else None

    def _directory(self, nodes: Sequence[Node], remote: RemoteRows | None) -> ClusterDirectory:
        """Return a directory of the local pods, some nodes, and some rows of remote clusters."""
        pods, machines, networks = remote or RemoteRows([], [], {})
        labels, cluster, search = self._engine.labels, self._engine.home.name, self._endpoints.search
        return ClusterDirectory(pods, [*nodes, *machines], labels, cluster, networks, self._addresses, search)

    def _translate(self, events: Iterable[Event]) -> Iterator[engine.Event]:
        for event in events:
            match event:
                case EndpointEvent():
                    self._endpoints.put(event)
                case DocumentEvent() | VersionEvent():
                    self._versions.put(event)
                case PolicyEvent(key, row):
                    yield self._put(key, row)
                case IdentityEvent(identity, None):
                    yield engine.IdentityRemoved(identity)
                case IdentityEvent(identity, labels) if labels is not None:
                    yield engine.IdentityPut(identity, labels)
                case engine.ServiceChanged() | engine.NetworksChanged() | engine.PolicyPut():
                    yield event
                case AddressEvent(prefix, stored):
                    self._addresses.pop(prefix, None)
                    if stored is not None:
                        self._addresses[prefix] = stored
        yield from self._endpoints.take()
        yield from self._versions.take()

    def _put(self, key: str, row: PolicyObject | None) -> engine.Event:
        if row is None:
            return engine.ModeSet(self._options.mode) if key == ENFORCEMENT_KEY else engine.PolicyRemoved(key)
        return put_policy(key, row, self._parsed.read)
