"""The policy engine: incrementally computes policy map entries from identities and policies.

It uses no clock and does no I/O. The result depends only on the current state: for any order or
batching of events, it equals what a new engine computes from the final state.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from typing import Final, assert_never

from cilia.contracts.gateway_labels import INGRESS
from cilia.contracts.identities import Reserved, is_any_pod, is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, Label, Labels
from cilia.contracts.node_addresses import UNDERLAY
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.policy.engine.clusters import LocalScope
from cilia.policy.engine.comparison import Comparison, PeerChanges
from cilia.policy.engine.differences import Difference
from cilia.policy.engine.events import (
    EndpointsChanged,
    Event,
    IdentityPut,
    IdentityRemoved,
    ModeSet,
    PolicyPut,
    PolicyRemoved,
    ServiceChanged,
)
from cilia.policy.engine.groups import Group, GroupKey, MergeCache
from cilia.policy.engine.layer7 import Listeners
from cilia.policy.engine.names import NameLists
from cilia.policy.engine.networks import NetworkSpecs
from cilia.policy.engine.options import Mode, Options
from cilia.policy.engine.peer_classes import Criteria, PeerClass, PeerClasses
from cilia.policy.engine.pod_addresses import PodAddresses
from cilia.policy.engine.raw_paths import with_raw_paths
from cilia.policy.engine.reserved import reserved_labels
from cilia.policy.engine.rules import CIDR, CIDR_GROUP, RESERVED, LabelView, Policy, Prefix, PrefixGroup, Selector, Spec
from cilia.policy.engine.secret_scope import without_foreign_secrets
from cilia.policy.engine.selectors import ANY_POD, ContainerPort, Peer, PeerInfo, Selection, SelectorIndex, make_peer
from cilia.policy.engine.service_index import ServiceIndex
from cilia.policy.engine.service_peers import with_peers
from cilia.policy.engine.shared_sets import SharedSets
from cilia.policy.engine.unreadable_groups import with_fallbacks

INIT: Final = Identity(Reserved.INIT)
NO_PORTS: Final = frozenset[ContainerPort]()


class Engine:
    """Keeps policies and identities, and returns the policy map changes for each batch of
    events.
    """

    def __init__(self, options: Options | None = None) -> None:
        self._options = options or Options()
        self._mode = self._options.mode
        self._audit = False
        self._home = self._options.home
        self._index = SelectorIndex(self._home.name)
        self._labels: dict[Identity, Labels] = {}
        self._workloads: set[Identity] = set()
        self._addresses: dict[Identity, PodAddresses] = {}
        self._ports: dict[Identity, frozenset[ContainerPort]] = {}
        self._specs = BoundSpecs(self._index)
        self.networks = NetworkSpecs(self._index)
        self.shared_sets = SharedSets(self._index)
        self._merges: MergeCache = {}
        self._idle_groups: set[Group] = set()
        self._groups: dict[GroupKey, Group] = {}
        self._classes: dict[Criteria, PeerClasses] = {}
        self._sharing: defaultdict[PeerClasses, set[Group]] = defaultdict(set)
        self._using: defaultdict[Selection, set[PeerClasses]] = defaultdict(set)
        self._group_of: dict[Identity, Group] = {}
        self._prefix_groups: dict[str, PrefixGroup] = {}
        self._unreadable_groups: list[PrefixGroup] = []
        self._named: dict[Prefix, LabelView] = {}
        self._prefixes: set[Prefix] | None = None
        self.dns_subjects: dict[str, set[Selector]] = {}
        """Policy key -> subject selectors of its enforced specs that have a DNS rule."""
        self.layer7_policies: set[str] = set()
        """Keys of the enforced policies that have HTTP or TLS rules."""
        self.services = ServiceIndex()
        self._stale_policies: set[str] = set()
        self._stale_subjects: set[Identity] = set()
        self._seen_before: dict[Identity, PeerInfo | None] = {}
        """The previous state of the peers that the current batch has changed."""
        for identity, labels in reserved_labels(self._options.dual_stack).items():
            self._put_identity(identity, labels)
        self._index.put(make_peer(ANY_POD, frozenset(), home=self._home))

    @property
    def subjects(self) -> Set[Identity]:
        """The identities that have a policy map."""
        return self._group_of.keys()

    @property
    def labels(self) -> Mapping[Identity, Labels]:
        """The labels of every known identity."""
        return self._labels

    @property
    def mode(self) -> Mode:
        """The current enforcement mode."""
        return self._mode

    @property
    def audit(self) -> bool:
        """Whether the cluster is in audit mode, in which denied traffic is forwarded and
        reported.
        """
        return self._audit

    @property
    def home(self) -> LocalScope:
        """The local cluster's name, and the current default cluster scope of selectors."""
        return self._home

    @property
    def options(self) -> Options:
        """Options that the engine was made with."""
        return self._options

    @property
    def named(self) -> Mapping[Prefix, LabelView]:
        """The labels that CIDR groups give to their prefixes."""
        return self._named

    @property
    def prefixes(self) -> Set[Prefix]:
        """Prefixes that policies and groups name."""
        if self._prefixes is None:
            self._prefixes = {prefix for policy in self.policies.values() for prefix in policy.prefixes}
        return self._prefixes

    @property
    def policies(self) -> dict[str, Policy]:
        """All policies that have an enforced spec or a CIDR group, by key."""
        return {key: self.policy(key) for key in (*self._specs, *self._prefix_groups)}

    def policy(self, key: str) -> Policy:
        """Return a policy, or an empty policy if the key is unknown."""
        return Policy(key, self._specs.of_policy(key), group=self._prefix_groups.get(key))

    def peer(self, identity: Identity) -> Peer | None:
        """Return an identity in the form that selectors match, or None if it is unknown."""
        return self._index.peer(identity)

    def select(self, selector: Selector) -> Iterable[Identity]:
        """Return the identities that a selector selects."""
        return self._index.select(selector)

    def specs_of(self, subject: Identity) -> list[tuple[str, Spec]]:
        """Return the enforced specs that select a subject, each with its policy's key."""
        return [(bound.policy, bound.spec) for bound in self._specs.of_subject(self._index.selecting(subject))]

    def policies_of(self, subject: Peer) -> set[str]:
        """Return the keys of the enforced policies that select a real or hypothetical subject."""
        return {bound.policy for bound in self._specs.of_subject(self._index.match(subject))}

    def specs_selecting(self, peers: Iterable[Peer]) -> list[Spec]:
        """Return the enforced specs with a rule that distinguishes one of some pods from others."""
        return [bound.spec for bound in self._specs.of_peer(each for peer in peers for each in self._index.match(peer))]

    def labels_in_namespace(self, namespace: str, remote: str = "") -> dict[str, str]:
        """Return the labels of a local or remote namespace, taken from one of its identities."""
        place = Label("k8s", NAMESPACE, namespace)
        members = (each for each in self._labels.values() if place in each and self._home.remote_of(each) == remote)
        member = next(members, frozenset[Label]())
        return {label.key: label.value for label in member if label.key.startswith(NAMESPACE_LABELS)}

    def map_state(self, subject: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return all entries of a subject or a shared set.

        Raises:
            KeyError: There is no such subject or set.
        """
        if is_shared_set(subject):
            return self.shared_sets.rows(subject)
        return dict(self._group_of[subject].state(self._index))

    def size(self, subject: Identity) -> int:
        """Return how many entries a subject or a shared set has; 0 if it does not exist."""
        group = self._group_of.get(subject)
        return group.size if group is not None else self.shared_sets.size(subject)

    def shared_sets_of(self, subject: Identity) -> tuple[Identity, ...]:
        """Return the numbers of the shared sets that a subject refers to."""
        group = self._group_of.get(subject)
        return tuple(each.number for each in group.shared_sets.values()) if group is not None else ()

    def names_of(self, subject: Identity) -> NameLists:
        """Return the lists of name patterns in a subject's entries."""
        group = self._group_of.get(subject)
        return group.names if group is not None else frozenset()

    def listeners_of(self, subject: Identity) -> Listeners:
        """Return the HTTP and TLS rules in a subject's entries."""
        group = self._group_of.get(subject)
        return group.listeners if group is not None else frozenset()

    def is_affected_by(self, event: EndpointsChanged) -> bool:
        """Return True if a change of pods alters an identity's named ports or matching
        selectors.
        """
        identity = event.identity
        if identity not in self._labels:
            return False
        if self._ports.get(identity, NO_PORTS) != event.ports:
            return True
        addresses = self._addresses[identity]
        addresses.exchange(event.added, event.removed)
        try:
            return bool(self._index.find_readdressed(identity))
        finally:
            addresses.exchange(event.removed, event.added)

    def apply(self, events: Iterable[Event]) -> dict[Identity, Difference]:
        """Apply a batch of events, and return the policy map changes of each subject.

        Subjects with the same policy share one difference object. A removed subject has all its
        keys removed. Shared sets appear like subjects.

        Specs and groups that become unused are kept up to date for one more batch, because a dry
        run reverts its change, and the same change may then be committed.
        """
        groups_before, comparison = self._update(events)
        differences = self._compare_groups(groups_before, comparison) | self._update_sets(groups_before, comparison)
        self._drop_unused(groups_before)
        return differences

    def load(self, events: Iterable[Event]) -> None:
        """Apply events like :meth:`apply`, without the cost of computing the differences."""
        groups_before, comparison = self._update(events)
        for group in self._groups.values():  # otherwise the first change would have to do it
            group.lay_out(group.classes.present)
        self._update_sets(groups_before, comparison)
        self._drop_unused(groups_before)

    def _update_sets(self, before: Mapping[Identity, Group | None], batch: Comparison) -> dict[Identity, Difference]:
        regrouped = {*before.values(), *map(self._group_of.get, before)}
        return self.shared_sets.update(filter(None, regrouped), batch.moves)

    def _update(self, events: Iterable[Event]) -> tuple[dict[Identity, Group | None], Comparison]:
        """Apply events; return the previous groups of regrouped subjects, and a comparison."""
        for event in events:
            self._apply_event(event)
        while self._stale_policies:
            self._put_policy(self.policy(self._stale_policies.pop()))
        moves = {
            identity: (before, now)
            for identity, before in self._seen_before.items()
            if before != (now := self._index.seen(identity))
        }
        self._seen_before.clear()
        present_before = self._move_peers(moves)
        return self._regroup(), Comparison(self._index, moves, present_before)

    def discard(self) -> None:
        """Free the state piece by piece, to let other threads run. The engine is then unusable."""
        for part in (self, self._specs, self._index, self.services):
            for held in vars(part).values():
                while isinstance(held, dict | set) and held:
                    (held.popitem if isinstance(held, dict) else held.pop)()

    def _drop_unused(self, groups_before: Mapping[Identity, Group | None]) -> None:
        """Drop the groups and specs that stayed unused in this batch; remember the newly unused."""
        emptied = {group for group in groups_before.values() if group is not None and not group.subjects}
        while self._idle_groups:  # freeing thousands at once would keep other threads from running
            group = self._idle_groups.pop()
            if not group.subjects and group not in emptied:
                self._drop_group(group)
        self._specs.release()
        self.networks.release()
        self._idle_groups = emptied

    def _apply_event(self, event: Event) -> None:
        match event:
            case PolicyPut(policy):
                self._put_policy(policy)
            case PolicyRemoved(key):
                self._put_policy(Policy(key, ()))
            case IdentityPut(identity, labels):
                self._put_identity(identity, labels)
            case IdentityRemoved(identity):
                self._remove_identity(identity)
            case EndpointsChanged():
                self._put_endpoints(event)
            case ServiceChanged(key, part):
                self._stale_policies |= self.services.affected_policies(key, part)
                self.services.put(key, part)
            case ModeSet(mode, audit, peer_clusters):
                self._set_local_scope(self._home._replace(peers=peer_clusters))
                if (mode, audit) != (self._mode, self._audit):
                    self._mode, self._audit = mode, audit
                    self._stale_subjects.update(self._group_of)
            case _:
                assert_never(event)

    def _set_local_scope(self, home: LocalScope) -> None:
        if home != self._home:
            self._home = home
            for identity in set[Identity]().union(*self._index.remote.values()):
                self._replace_peer(identity, self._build_peer(identity))

    def _put_group(self, key: str, group: PrefixGroup | None) -> None:
        """Store or remove (None) a CIDR group, and recompute the labels of CIDR identities."""
        if self._prefix_groups.get(key) == group:
            return
        if group is None:
            del self._prefix_groups[key]
        else:
            self._prefix_groups[key] = group
        unreadable = [each for _, each in sorted(self._prefix_groups.items()) if each.is_unreadable]
        if unreadable != self._unreadable_groups:
            self._unreadable_groups = unreadable
            self._stale_policies.update(self._specs)
        self._named = {}
        for each in self._prefix_groups.values():
            for prefix in () if each.is_unreadable else each.prefixes:
                view = self._named.setdefault(prefix, {})
                view.update({(CIDR_GROUP, name): value for name, value in each.labels})
        for identity, labels in self._labels.items():
            if any(label.source in (CIDR, UNDERLAY + CIDR) for label in labels):
                self._put_identity(identity, labels)

    def _put_policy(self, policy: Policy) -> None:
        self._prefixes = None
        policy = without_foreign_secrets(policy, self._options.shared_secret_namespaces)
        if policy.has_layer7 and not self._options.http_normalize_path:
            policy = with_raw_paths(policy)
        self._put_group(policy.key, policy.group)
        self.services.set_references(policy.key, frozenset() if policy.shadow else policy.services)
        policy = with_fallbacks(with_peers(policy, self.services), self._unreadable_groups)
        self._stale_subjects |= self._specs.put(policy)
        if policy.has_layer7 and not policy.shadow:
            self.layer7_policies.add(policy.key)
        else:
            self.layer7_policies.discard(policy.key)
        self.dns_subjects.pop(policy.key, None)
        if subjects := {spec.subject for spec in self._specs.of_policy(policy.key) if spec.has_dns_rule}:
            self.dns_subjects[policy.key] = subjects

    def _put_identity(self, identity: Identity, labels: Labels) -> None:
        self._labels[identity] = labels
        if self._may_be_subject(identity, labels):
            self._workloads.add(identity)
        else:
            self._workloads.discard(identity)
        self._replace_peer(identity, self._build_peer(identity))

    def _build_peer(self, identity: Identity) -> Peer:
        return make_peer(
            identity,
            self._labels[identity],
            addresses=self._addresses.setdefault(identity, PodAddresses()),
            ports=self._ports.get(identity, NO_PORTS),
            named=self._named,
            home=self._home,
        )

    def _remove_identity(self, identity: Identity) -> None:
        self._labels.pop(identity, None)
        self._workloads.discard(identity)
        if not self._addresses.get(identity, NO_PORTS):
            self._addresses.pop(identity, None)
        self._replace_peer(identity, None)

    def _put_endpoints(self, event: EndpointsChanged) -> None:
        identity, is_known = event.identity, event.identity in self._labels
        addresses = self._addresses.setdefault(identity, PodAddresses())
        outermost = addresses.outermost
        addresses.exchange(event.added, event.removed)
        if is_known:
            self._save_old_peer(identity)
            if self._index.readdress(identity, outermost=addresses.outermost != outermost):
                self._stale_subjects.add(identity)
        elif not addresses:
            del self._addresses[identity]
        had = self._ports.pop(identity, NO_PORTS)
        if event.ports:
            self._ports[identity] = event.ports
        if is_known and had != event.ports:
            self._put_identity(identity, self._labels[identity])

    def _save_old_peer(self, identity: Identity) -> None:
        """Save a peer's state before the current batch first changes it."""
        if identity not in self._seen_before:
            self._seen_before[identity] = self._index.seen(identity)

    def _replace_peer(self, identity: Identity, peer: Peer | None) -> None:
        self._save_old_peer(identity)
        if peer is None:
            self._index.remove(identity)
        else:
            self._index.put(peer)
        self.networks.put(identity, peer if identity in self._workloads else None)
        self._stale_subjects.add(identity)

    def _may_be_subject(self, identity: Identity, labels: Labels) -> bool:
        if is_reserved(identity):
            return identity in self._options.reserved_subjects
        return not self._home.remote_of(labels) and not any(
            label.source in (CIDR, RESERVED) and label != INGRESS for label in labels
        )

    def _regroup(self) -> dict[Identity, Group | None]:
        """Reassign the stale subjects to groups. Return the old group of each subject that
        moved.
        """
        before: dict[Identity, Group | None] = {}
        alike: dict[frozenset[Selection], Group] = {}
        for subject in self._stale_subjects:
            old = self._group_of.get(subject)
            new = self._subject_group(alike, subject) if subject in self._workloads else None
            if old is new:
                continue
            before[subject] = old
            if old is not None:
                old.subjects.discard(subject)
                del self._group_of[subject]
            if new is not None:
                new.subjects.add(subject)
                self._group_of[subject] = new
        self._stale_subjects.clear()
        return before

    def _subject_group(self, alike: dict[frozenset[Selection], Group], subject: Identity) -> Group:
        """Return a subject's group.

        Args:
            alike: This batch's cache of the groups that depend only on the matching selectors.
        """
        selections = frozenset(self._index.selecting(subject))
        group = alike.get(selections) if subject != INIT else None
        if group is None:
            key = self._group_key(subject)
            group = self._group_for(key)
            if subject != INIT and not _has_named_ingress(key.specs):
                alike[selections] = group
        return group

    def _group_for(self, key: GroupKey) -> Group:
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = Group(key, self._merges)
            group.classes = self._classes_by(group.criteria)
            self._sharing[group.classes].add(group)
            if group.classes.ordinary and group.has_rows(group.classes.ordinary):
                group.classes.ordinary = None
        return group

    def _classes_by(self, criteria: Criteria) -> PeerClasses:
        classes = self._classes.get(criteria)
        if classes is None:
            members = criteria.find_members(self._index)
            classes = self._classes[criteria] = PeerClasses(criteria, {each: len(members[each]) for each in members})
            if not criteria.by_ports:
                classes.ordinary = criteria.classify(ANY_POD, self._index.seen(ANY_POD))
            for selection in criteria.selections:
                self._using[selection].add(classes)
        return classes

    def _group_key(self, subject: Identity) -> GroupKey:
        network = self.networks.of_subject(subject)
        if self._mode is Mode.NEVER:
            return GroupKey(frozenset(), open_ingress=True, open_egress=True, admits_host=False, network=network)
        specs = self._specs.of_subject(self._index.selecting(subject))
        closed = self._mode is Mode.ALWAYS or subject == INIT
        return GroupKey(
            specs,
            open_ingress=not closed and not any(_isolates(bound.spec, egress=False) for bound in specs),
            open_egress=not closed and not any(_isolates(bound.spec, egress=True) for bound in specs),
            admits_host=self._options.admit_host and (subject != INIT or _has_ingress(specs)),
            own_ports=self._own_ports(subject, specs),
            audited=self._audit,
            probes_pass=self._options.probes_pass and _denies_ingress(specs),
            network=network,
        )

    def _own_ports(self, subject: Identity, specs: frozenset[BoundSpec]) -> frozenset[ContainerPort]:
        return self._ports.get(subject, NO_PORTS) if _has_named_ingress(specs) else frozenset()

    def _drop_group(self, group: Group) -> None:
        if self._groups.get(group.key) is group:
            del self._groups[group.key]
        sharing = self._sharing[group.classes]
        sharing.discard(group)
        if sharing:
            return
        del self._sharing[group.classes], self._classes[group.criteria]
        for selection in group.criteria.selections:
            self._using[selection].discard(group.classes)
            if not self._using[selection]:
                del self._using[selection]

    def _move_peers(self, moves: PeerChanges) -> dict[PeerClasses, tuple[PeerClass, ...]]:
        """Update the class sizes for changed peers. Return the previously non-empty classes."""
        present: dict[PeerClasses, tuple[PeerClass, ...]] = {}
        for identity, (before, now) in moves.items():
            concerned = _affected_selectors(before, now)
            users, seen = self._classes_using(concerned), before or now
            if seen and not (before and now) and not seen.remoteness and is_any_pod(identity):
                # Thousands of groups may allow all pods. For most of them, only a count changes.
                for classes in users - self._classes_using(concerned - self._index.selecting(ANY_POD)):
                    if classes.ordinary:
                        classes.sizes[classes.ordinary] += 1 if now else -1
                        users.remove(classes)
            for classes in users:
                present.setdefault(classes, classes.present)
                classes.move(classes.criteria.classify(identity, before), classes.criteria.classify(identity, now))
        return present

    def _classes_using(self, selections: Iterable[Selection]) -> set[PeerClasses]:
        return set[PeerClasses]().union(*(self._using.get(each, ()) for each in selections))

    def _compare_groups(
        self, groups_before: Mapping[Identity, Group | None], comparison: Comparison
    ) -> dict[Identity, Difference]:
        known: dict[tuple[Group | None, Group | None], Difference] = {}
        subjects = [(subject, old, self._group_of.get(subject)) for subject, old in groups_before.items()]
        subjects += (
            (subject, group, group)
            for classes in comparison.present_before
            for group in self._sharing[classes]
            for subject in group.subjects
            if subject not in groups_before
        )
        differences = {}
        for subject, old, new in subjects:
            difference = known.get((old, new))
            if difference is None:
                difference = known[old, new] = comparison.compare(old, new)
            if difference:
                differences[subject] = difference
        return differences


def _affected_selectors(before: PeerInfo | None, now: PeerInfo | None) -> Set[Selection]:
    """Return the selectors whose groups are affected by a peer's change."""
    if before is None or now is None or (before.ports, before.remoteness) != (now.ports, now.remoteness):
        return frozenset[Selection]().union(*(seen.selecting for seen in (before, now) if seen is not None))
    return before.selecting ^ now.selecting


def _isolates(spec: Spec, *, egress: bool) -> bool:
    return spec.isolates(egress) and not spec.audit


def _has_named_ingress(specs: Iterable[BoundSpec]) -> bool:
    return any(rule.is_named and not rule.egress for bound in specs for rule in bound.spec.rules)


def _denies_ingress(specs: Iterable[BoundSpec]) -> bool:
    return any(rule.deny and not rule.egress for bound in specs for rule in bound.spec.rules)


def _has_ingress(specs: frozenset[BoundSpec]) -> bool:
    return any(not rule.egress for bound in specs for rule in bound.spec.rules)
