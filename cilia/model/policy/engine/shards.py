"""Assigns subjects to groups, and computes the rows of resolved policy in either form.

In the flat form, each subject's shard has its merged entries. In the shared form, most subjects are
*layered* (:mod:`cilia.contracts.shared_rules`), so changing a shared spec regroups none of them.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping, Set
from typing import Final

from cilia.contracts.host_policy import is_host_version
from cilia.contracts.identities import Reserved, is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.shared_rules import SHARED_RULES, Enforcement
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.base_group import BaseGroup
from cilia.model.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.model.policy.engine.comparison import Comparison, PeerChanges
from cilia.model.policy.engine.differences import Difference, PeersChanged, key_of
from cilia.model.policy.engine.exclusions import Exclusion, Exclusions
from cilia.model.policy.engine.gateways import INGRESS_KEY
from cilia.model.policy.engine.group_keys import GroupKey, build_key
from cilia.model.policy.engine.group_table import GroupTable, affected_selectors
from cilia.model.policy.engine.groups import Group
from cilia.model.policy.engine.host_subjects import HostSubjects
from cilia.model.policy.engine.layers import Layer, LayerKey, reference_of
from cilia.model.policy.engine.peer_classes import split_members
from cilia.model.policy.engine.peer_table import PeerTable
from cilia.model.policy.engine.rules import Operator, Tier
from cilia.model.policy.engine.selectors import COMMON_KEYS, Peer, Selection, tests_only_labels
from cilia.model.policy.engine.shared_sets import SharedSets

INIT: Final = Identity(Reserved.INIT)
MIN_SHARED_SUBJECTS: Final = 256
"""Number of identities from which a spec is shared although its subjects need a certain label."""


class Shards:
    """The rows of subjects, of shared sets and of the shared layer.

    Attributes:
        layered: The subjects whose rows refer to the shared layer, as those rows describe them.
    """

    def __init__(
        self, peers: PeerTable, specs: BoundSpecs, hosts: HostSubjects, enforcement: Enforcement, *, shared: bool
    ) -> None:
        self._peers, self._index, self._specs = peers, peers.index, specs
        self._hosts, self._enforcement = hosts, enforcement
        self.is_shared = shared
        self.groups = GroupTable(self._index)
        self.sets = SharedSets(self._index)
        self.subjects: set[Identity] = set()
        self.layered: dict[Identity, Peer] = {}
        self._flat: set[Identity] = set()
        self._shared_specs: frozenset[BoundSpec] = frozenset()
        self._exclusions = Exclusions(self._index, specs)
        self._with_own_limits: set[Identity] = set()
        self._affected: Collection[Selection] | None = ()
        """Selects the subjects of the last change of the shared layer; None stands for all."""
        self._detached: Group | None = None

    def update(
        self, changed: Set[BoundSpec], enforcement: Enforcement, *, shared: bool, compare: bool
    ) -> dict[Identity, Difference]:
        """End a batch of events. Return the differences by shard, if ``compare`` is set.

        Args:
            changed: The specs that the batch has added or removed.
        """
        moves, stale = self._peers.take_changes()
        old_specs, is_same_mode = self._shared_specs, enforcement == self._enforcement
        if shared != self.is_shared:
            stale |= self.subjects
            changed = changed | self._specs.enforced
        elif not is_same_mode:
            stale |= self._flat
        self._enforcement, self.is_shared, self._detached = enforcement, shared, None
        stale |= self._place_specs(changed, moves)
        comparison = Comparison(self._index, moves, self.groups.move_peers(moves))
        before, described = self._regroup(stale)
        differences = self._compare(before, described, comparison) if compare else {}
        old_marks = self._hosts.take_old_marks()
        for version, old in old_marks.items() if compare else ():
            changes = differences[version].changes if version in differences else ()
            marks = (PeersChanged((peer,), old[peer], now) for peer, now in self._hosts.marks_of(version).items())
            differences[version] = Difference((*changes, *marks))
        self._affected = ()
        if SHARED_RULES in differences:
            self._affected = self._find_affected(old_specs, moves) if is_same_mode else None
        regrouped = filter(None, {*before.values(), *map(self.groups.of_subject.get, before)})
        exclusions = set[Exclusion]()
        if stale or before:
            exclusions = self._exclusions.update(
                self._shared_specs, stale, layered=self.layered.keys(), with_own_limits=self._with_own_limits
            )
        differences |= self.sets.update([*exclusions, *regrouped], moves)
        self.groups.drop_unused(before.values())
        return differences

    def _place_specs(self, changed: Set[BoundSpec], moves: PeerChanges) -> set[Identity]:
        """Update the shared specs, and return the subjects whose own rows get other specs."""
        old = self._shared_specs
        if not self.is_shared:
            self._shared_specs = frozenset()
        elif changed or moves:
            resized = self._specs.of_subject({each for move in moves.values() for each in affected_selectors(*move)})
            wide = {each for each in resized | changed if should_share(each) and self._specs.is_enforced(each)}
            self._shared_specs = (old - resized - changed) | wide
        toggled = old ^ self._shared_specs
        return set[Identity]().union(
            *(each.members for each in {bound.subject for bound in toggled ^ changed}),
            *(bound.subject.members & self._flat for bound in toggled & changed),
        )

    def _regroup(self, stale: Set[Identity]) -> tuple[dict[Identity, BaseGroup | None], dict[Identity, Peer | None]]:
        """Reassign subjects. Return the old groups and values of ``layered`` that changed."""
        groups: dict[Identity, BaseGroup | None] = dict.fromkeys((*stale, SHARED_RULES))
        described: dict[Identity, Peer | None] = {}
        alike: dict[Hashable, BaseGroup] = {}
        self.subjects -= stale
        self._flat -= stale
        self._with_own_limits -= stale
        for subject in stale:
            old = self.layered.pop(subject, None)
            if subject in self._peers.workloads and (peer := self._index.peer(subject)):
                traits = frozenset(self._index.selecting(subject)), peer.ports, subject == INIT, self._may_layer(peer)
                if traits not in alike:
                    alike[traits] = self.groups.group_for(self._key_of(peer))
                group = groups[subject] = alike[traits]
                self.subjects.add(subject)
                if type(group) is Layer:
                    self.layered[subject] = peer
                    if group.limits_pods:
                        self._with_own_limits.add(subject)
                else:
                    self._flat.add(subject)
            if old is not self.layered.get(subject):
                described[subject] = old
        if self.is_shared:
            groups[SHARED_RULES] = self.groups.group_for(LayerKey(self._shared_specs, self._enforcement))
        for version, key in self._hosts.take_changes().items():
            groups[version] = self.groups.group_for(key) if key else None
        return self.groups.assign(groups), described

    def _may_layer(self, subject: Peer) -> bool:
        """Return False for reserved identities, and for gateways, which hide some labels."""
        return self.is_shared and not is_reserved(subject.identity) and INGRESS_KEY not in subject.labels

    def _key_of(self, subject: Peer) -> GroupKey | LayerKey:
        if self._may_layer(subject) and not self._peers.networks.of_subject(subject.identity):
            own = self._specs.of_subject(self._index.selecting(subject.identity)) - self._shared_specs
            if all(each.is_separable for each in own):
                return LayerKey(own)
        return self._flat_key_of(subject)

    def _flat_key_of(self, subject: Peer) -> GroupKey:
        identity = subject.identity
        specs, network = (
            self._specs.of_subject(self._index.selecting(identity)),
            self._peers.networks.of_subject(identity),
        )
        return build_key(specs, self._enforcement, subject.ports, network=network, is_init=identity == INIT)

    def _compare(
        self, before: Mapping[Identity, BaseGroup | None], described: Mapping[Identity, Peer | None], batch: Comparison
    ) -> dict[Identity, Difference]:
        differences = self.groups.compare(before, batch)
        for subject, old in described.items():
            if (was := reference_of(old)) != (now := reference_of(self.layered.get(subject))):
                changes = differences[subject].changes if subject in differences else ()
                differences[subject] = Difference((*changes, PeersChanged((SHARED_RULES,), was, now)))
        return differences

    def _find_affected(self, old_specs: frozenset[BoundSpec], moves: PeerChanges) -> set[Selection]:
        moved = {each for move in moves.values() for each in affected_selectors(*move)}
        with_moved_peers = (each for each in self._shared_specs if not moved.isdisjoint(each.peer_selections))
        return {each.subject for each in (old_specs ^ self._shared_specs).union(with_moved_peers)}

    def affected_by_shared_layer(self) -> set[Identity]:
        """Return the layered subjects that the last batch may affect through the shared layer."""
        if self._affected is None:
            return set(self.layered)
        return (set[Identity]().union(*(each.members for each in self._affected)) & self.subjects) - self._flat

    def rows(self, shard: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return a shard's rows, or raise KeyError."""
        if is_shared_set(shard):
            return self.sets.rows(shard)
        group, reference = self.groups.of_subject[shard], reference_of(self.layered.get(shard))
        rows = group.rows(group.criteria.find_members(self._index))
        rows.update((key_of(SHARED_RULES, match), entry) for match, entry in reference.items())
        for peer, entries in self._hosts.marks_of(shard).items() if is_host_version(shard) else ():
            rows.update((key_of(peer, match), entry) for match, entry in entries.items())
        return rows

    def merged(self, subject: Identity) -> Group | None:
        """Return a subject's merged entries. For a layered subject, they are computed on demand."""
        if subject not in self.layered:
            group = self.groups.of_subject.get(subject)
            return group if isinstance(group, Group) else None
        key = self._flat_key_of(self.layered[subject])
        if self._detached is None or self._detached.key != key:
            self._detached = self.groups.build_detached(key)
        return self._detached

    def sets_of(self, subject: Identity) -> tuple[Identity, ...]:
        """Return the numbers of the shared sets that a subject may refer to."""
        user = self._exclusions.of_subject.get(subject) or self.groups.of_subject.get(subject)
        return tuple(each.number for each in user.shared_sets.values()) if user else ()

    def size_bound(self, groups: Collection[BaseGroup]) -> int:
        """Return an upper bound of the number of entries of any subject of some groups."""
        sizes = [each.size for each in groups if type(each) is Group]
        if isinstance(shared := self.groups.of_subject.get(SHARED_RULES), Layer):
            extents = {each.extent for each in groups if type(each) is Layer and each is not shared}
            sizes += map(shared.extent.bound_with, extents)
        return max(sizes, default=0)

    def distinct_by_names(self, subjects: Iterable[Identity]) -> dict[Identity, list[Identity]]:
        """Group subjects by their DNS, ``toFQDNs`` and HTTP rules, under one of each group."""
        wanted, alike = self.subjects.intersection(subjects), defaultdict[Hashable, list[Identity]](list)
        parts = split_members({each.subject: each.subject.members & wanted for each in self._shared_specs})
        parts[frozenset()] = wanted.difference(*parts.values())
        for selectors, members in parts.items():
            specs = [each.spec for each in self._shared_specs if each.subject in selectors]
            has_layer7 = any(rule.layer7 for spec in specs for rule in spec.rules)
            named_tiers = {spec.tier for spec in specs if spec.has_domain_names}
            for subject in members:
                group = self.groups.of_subject[subject]
                if type(group) is not Layer:
                    alike[group].append(subject)
                elif named_tiers and (Tier.BASELINE in named_tiers or group.extent.has_tiers):
                    # Its own rules may come before those names.
                    alike[selectors, group, self.layered[subject].ports].append(subject)
                elif group.has_names or has_layer7:
                    # An audited denial can split the port range of an HTTP rule.
                    is_distinct = group.has_names or any(each.spec.audit for each in group.key.specs)
                    alike[selectors, is_distinct and group, self.layered[subject].ports].append(subject)
                else:
                    alike[selectors].append(subject)
        return {min(each): each for each in alike.values()}


def should_share(bound: BoundSpec) -> bool:
    """Return True if a spec has enough subjects to be sent to every agent."""
    subject = bound.spec.subject
    needed = [each for each in subject.requirements if each.operator in (Operator.IN, Operator.EXISTS)]
    if any(each.key == NAMESPACE and len(each.values) == 1 for each in needed):
        return False
    is_wide = all(each.key in COMMON_KEYS and not (each.key == NAMESPACE and each.values) for each in needed)
    return (
        (is_wide or len(bound.subject.members) >= MIN_SHARED_SUBJECTS)
        and bound.is_separable
        and tests_only_labels(subject)
    )
