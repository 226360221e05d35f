"""Keeps the specs of host versions (:mod:`cilia.contracts.host_policy`) bound to their peers.

A version is a subject without labels. It is not in the selector index, so it is never a peer, and
no policy for pods selects it.
"""

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field, replace
from typing import Final

from cilia.contracts.host_policy import SOME_PODS, VERSION_MARK
from cilia.contracts.ids import Identity
from cilia.contracts.shared_rules import Enforcement
from cilia.contracts.tables import PolicyEntry
from cilia.model.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.model.policy.engine.events import HostVersionPut
from cilia.model.policy.engine.group_keys import GroupKey, build_key
from cilia.model.policy.engine.host_denials import entries_for_some_pods
from cilia.model.policy.engine.mapstate import NO_ENTRIES, Entries, Match
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.peer_classes import NO_PORTS
from cilia.model.policy.engine.rules import RESERVED, Clusters, Operator, Policy, Requirement, Selector, Spec
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import Peer
from cilia.model.policy.engine.service_index import ServiceIndex
from cilia.model.policy.engine.service_peers import with_peers

_HOST: Final = Selector((Requirement(RESERVED, "host", Operator.EXISTS),))
Marks = dict[Identity, Entries]


@dataclass(eq=False, slots=True)
class _BoundPolicy:
    """One policy object in memory, which several versions may contain."""

    policy: Policy
    specs: BoundSpecs
    versions: set[Identity] = field(default_factory=set)
    pod_denials: Entries = field(default_factory=dict)


def _name_of(policy: Policy) -> str:
    """Name a policy by its object, because hashing its rules for each version would be slow."""
    return f"host:{id(policy)}"


class HostSubjects:
    """The host versions that an engine resolves."""

    def __init__(self, index: SelectorIndex, services: ServiceIndex) -> None:
        self._index, self._services = index, services
        self.versions: dict[Identity, HostVersionPut] = {}
        self._bound: dict[str, _BoundPolicy] = {}
        self._stale: set[Identity] = set()
        self._old_marks: dict[Identity, Marks] = {}
        self._changed: set[BoundSpecs] = set()
        self._changed_before: set[BoundSpecs] = set()

    def put(self, version: HostVersionPut) -> None:
        """Add, replace or remove a version."""
        self._stale.add(version.number)
        self._old_marks.setdefault(version.number, self.marks_of(version.number))
        old = self.versions.pop(version.number, None)
        for name in {*map(_name_of, old.policies if old else ())}:
            bound = self._bound[name]
            bound.versions.remove(version.number)
            if not bound.versions:
                del self._bound[name]
                self._bind(name, bound, Policy(bound.policy.key, ()))
        for policy in version.policies:
            self.versions[version.number] = version
            if (name := _name_of(policy)) not in self._bound:
                self._bound[name] = _BoundPolicy(policy, BoundSpecs(self._index))
                self._bind(name, self._bound[name], policy)
            self._bound[name].versions.add(version.number)

    def refresh(self, stale_policies: Set[str]) -> set[str]:
        """Update the policies whose Services have changed. Return the keys of other policies."""
        for name in filter(self._bound.__contains__, stale_policies):
            for version in self._bound[name].versions - self._old_marks.keys():
                self._old_marks[version] = self.marks_of(version)
            self._bind(name, self._bound[name], self._bound[name].policy)
        return {each for each in stale_policies if each not in self._bound}

    def _bind(self, name: str, bound: _BoundPolicy, policy: Policy) -> None:
        self._services.set_references(name, policy.services)
        filled = with_peers(policy, self._services)
        bound.specs.put(Policy(policy.key, tuple(replace(each, subject=_HOST) for each in filled.specs)))
        bound.pod_denials = entries_for_some_pods(filled)
        self._changed.add(bound.specs)
        self._stale |= bound.versions

    def take_changes(self) -> dict[Identity, GroupKey | None]:
        """End a batch. Return the group of each changed version; None if it was removed."""
        stale, self._stale = self._stale, set()
        return {each: self._key_of(self.versions[each]) if each in self.versions else None for each in stale}

    def marks_of(self, number: Identity) -> Marks:
        """Return a version's entries for VERSION_MARK and SOME_PODS; none if it is unknown."""
        if (version := self.versions.get(number)) is None:
            return dict.fromkeys((VERSION_MARK.identity, SOME_PODS), NO_ENTRIES)
        denials = () if version.audit else (self._bound[_name_of(each)].pod_denials for each in version.policies)
        return {
            VERSION_MARK.identity: {Match(True, 0, 0, 0): PolicyEntry(deny=True, precedence=0, source=version.digest)},
            SOME_PODS: {match: entry for each in denials for match, entry in each.items()},
        }

    def take_old_marks(self) -> dict[Identity, Marks]:
        """Return the previous marks of each version whose marks changed since the last call."""
        old, self._old_marks = self._old_marks, {}
        return {number: marks for number, marks in old.items() if marks != self.marks_of(number)}

    def _key_of(self, version: HostVersionPut) -> GroupKey:
        enforcement = Enforcement(Mode.DEFAULT.value, version.audit, False, False, Clusters.LOCAL.value)
        return build_key(self.specs_of(version.number), enforcement, NO_PORTS)

    def release(self) -> None:
        """Unbind unused specs, as :meth:`BoundSpecs.release` does."""
        for specs in self._changed | self._changed_before:
            specs.release()
        self._changed_before, self._changed = self._changed, set()

    def specs_of(self, number: Identity) -> frozenset[BoundSpec]:
        """Return the specs of a version; none for any other subject."""
        policies = self.versions[number].policies if number in self.versions else ()
        return frozenset(each for policy in policies for each in self._bound[_name_of(policy)].specs.enforced)

    def specs_selecting(self, peers: Iterable[Peer]) -> Iterator[tuple[Spec, Set[Identity]]]:
        """Yield the specs that distinguish one of some pods from others, with their versions."""
        selections = {each for peer in peers for each in self._index.match(peer)} if self._bound else ()
        for bound in self._bound.values():
            yield from ((each.spec, bound.versions) for each in bound.specs.of_peer(selections))

    def versions_of(self, service_users: Iterable[str]) -> set[Identity]:
        """Return the versions behind some keys of the index of Services."""
        return set[Identity]().union(*(self._bound[each].versions for each in service_users if each in self._bound))
