"""Tracks the criteria by which stored objects tell pods apart, from the keys in etcd. No I/O."""

from collections import Counter
from collections.abc import Iterable
from itertools import accumulate

import msgspec

from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.origins import is_imported
from cilia.contracts.pod_criteria import (
    MAX_KEY_CHARACTERS,
    PodCriterion,
    PodCriterionKind,
    Relabelling,
    ScopedKey,
    counted_keys,
    relabelling_key,
)
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import PolicyObject, Pool
from cilia.manifests.documents import Document, Field
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_object
from cilia.model.balancing.pod_criteria import spec_criteria
from cilia.model.label_filter import LabelFilter
from cilia.model.policy.engine.rules import Clusters, Prefix, parse_prefix, within
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.model.policy.stored.recovery import decode_document, load_policy
from services.identity.labeller import Labeller


def egress_policy_keys(keys: Keys) -> str:
    """Return the key prefix of the egress gateway policies."""
    return keys.stored_object("loadbalancer", f"{EgressPolicySpec.kind}/")


class PodCriteria:
    """The criteria of policies, of the loadbalancer's objects and of remote clusters.

    Label keys that always count are left out, so most clusters have no criteria at all.

    Attributes:
        held: The criteria that have a key of their own, with the key's revision.
        stored: The record that the leader has written.
    """

    def __init__(self, keys: Keys, rules: LabelFilter) -> None:
        self._keys, self.rules = keys, rules
        self._counted, self._egress = counted_keys(keys), egress_policy_keys(keys)
        self.prefixes = (self._counted, relabelling_key(keys), self._egress, keys.pools, keys.remote_selectors)
        """The etcd key prefixes that only this class needs."""
        self.held: dict[PodCriterion, Revision] = {}
        self.stored = Relabelling()
        self._of_object: dict[str, frozenset[PodCriterion]] = {}
        self._uses, self._used = Counter[PodCriterion](), set[PodCriterion]()
        self._requested: dict[str, list[ScopedKey]] = {}
        self._pools: dict[str, list[Prefix]] = {}
        self._peer_clusters = Clusters.LOCAL
        self._labeller, self._is_current = Labeller(rules, frozenset(), frozenset()), True

    @property
    def used(self) -> set[PodCriterion]:
        """The criteria of the stored objects."""
        self._update()
        return self._used

    @property
    def labeller(self) -> Labeller:
        """The labeller for the current criteria. It is the same object while they are the same."""
        self._update()
        return self._labeller

    def _update(self) -> None:
        if not self._is_current:
            self._used, self._is_current = {each for each in self._uses if self.is_relevant(each)}, True
            criteria, requested = self._used | self.held.keys(), set[ScopedKey]().union(*self._requested.values())
            if (criteria, requested) != (self._labeller.criteria, self._labeller.requested):
                self._labeller = Labeller(self.rules, criteria, requested)

    @property
    def shared(self) -> tuple[ScopedKey, ...]:
        """The label keys that remote clusters should count."""
        found = sorted({(each.namespace, each.value) for each in self.labeller.criteria if self.covers_mesh(each)})
        if len(msgspec.json.encode(found)) > MAX_KEY_CHARACTERS:  # more pods are affected, but none is missed
            found = sorted({("", key) for _, key in found})
        sizes = accumulate(len(msgspec.json.encode(each)) for each in found)
        return tuple(each for each, size in zip(found, sizes, strict=True) if size <= MAX_KEY_CHARACTERS)

    def covers_mesh(self, criterion: PodCriterion) -> bool:
        """Return True if a criterion applies to the pods of remote clusters too."""
        is_default = criterion.kind is PodCriterionKind.PEER_LABEL and self._peer_clusters is Clusters.ALL
        return is_default or criterion.kind is PodCriterionKind.MESH_LABEL

    def is_relevant(self, criterion: PodCriterion) -> bool:
        """Return True for a key that may be omitted, and for a prefix with only some pods."""
        if criterion.kind is not PodCriterionKind.NETWORK:
            return self.rules.may_omit(criterion.value)
        prefix = parse_prefix(criterion.value)
        pools = [each for some in self._pools.values() for each in some if each.version == prefix.version]
        inside = [within(each, prefix) for each in pools]
        return not self._pools or (not all(inside) and (any(inside) or any(within(prefix, each) for each in pools)))

    def apply(self, key: str, value: bytes | None, revision: Revision) -> None:
        """Apply a write or a deletion (None) of a key under ``prefixes``."""
        if key.startswith(self._counted):
            criterion = read_pod_criterion(key.removeprefix(self._counted))
            self.held.pop(criterion, None)
            if value is not None:
                self.held[criterion] = revision
        elif key.startswith(self._egress):
            self.set_object(key, () if value is None else _egress_criteria(value))
        elif key.startswith(self._keys.pools):
            self._pools.pop(key, None)
            if value is not None:
                self._pools[key] = [*map(parse_prefix, msgspec.json.decode(value, type=Pool).cidrs)]
        elif key.startswith(self._keys.remote_selectors):
            self._requested[key] = [] if value is None else msgspec.json.decode(value, type=list[ScopedKey])
        else:
            self.stored = Relabelling(revision=Revision(-1))  # so that the leader replaces an unreadable record
            self.stored = Relabelling() if value is None else msgspec.json.decode(value, type=Relabelling)
            return
        self._is_current = False

    def set_policy(self, key: str, row: PolicyObject | None) -> None:
        """Store or delete (None) a policy."""
        if key == self._keys.policy(ENFORCEMENT_KEY):
            enforcement = row and load_policy(row).enforcement
            self._peer_clusters = enforcement.peer_clusters if enforcement else Clusters.LOCAL
        self.set_object(key, self.rules.criteria_of(row) if row else ())

    def set_object(self, key: str, criteria: Iterable[PodCriterion]) -> None:
        """Replace the criteria of a stored object."""
        new, old = frozenset(self.rules.select_criteria(criteria)), self._of_object.pop(key, frozenset())
        if new:
            self._of_object[key] = new
        self._uses.update(new - old)
        for each in old - new:
            self._uses[each] -= 1
            if not self._uses[each]:
                del self._uses[each]
        self._is_current &= new == old

    def set_service_object(self, key: str, value: bytes | None) -> bool:
        """Store or delete (None) a loadbalancer's object. Return True if its criteria changed."""
        before = self._of_object.get(key)
        if self._keys.object_key(key).startswith(("Service/", f"{RedirectSpec.kind}/")):
            self.set_object(key, spec_criteria(msgspec.json.decode(value, type=ServiceObject).spec) if value else ())
        return before != self._of_object.get(key)


def read_pod_criterion(text: str) -> PodCriterion:
    """Parse and validate a criterion.

    Raises:
        ValueError: The kind is unknown, or the value is not what the kind needs.
    """
    criterion = PodCriterion.parse(text)
    if criterion.kind is PodCriterionKind.NETWORK and str(parse_prefix(criterion.value)) != criterion.value:
        raise ValueError(f"{criterion.value!r} is not a prefix in its canonical form")
    return criterion


def _egress_criteria(value: bytes) -> set[PodCriterion]:
    row = msgspec.json.decode(value, type=PolicyObject)
    source = Document("etcd", is_stored=True, is_imported=is_imported(row.author))
    try:
        return spec_criteria(parse_object(Field(source, "", decode_document(row.document)), row.namespace).spec)
    except BadPolicy as error:
        raise ValueError(error.without_place) from error
