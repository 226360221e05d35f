"""Computes the labels of a pod's identity, and finds identities that are out of date. No I/O."""

from collections.abc import Iterable, Set
from functools import lru_cache
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.gateway_labels import INGRESS
from cilia.contracts.labels import NAMED_PORT, Label, Labels, from_canonical
from cilia.contracts.pod_criteria import NETWORK_KEYS, PodCriterion, PodCriterionKind, ScopedKey
from cilia.contracts.tables import Endpoint
from cilia.model.label_filter import LabelFilter, namespace_of
from cilia.model.policy.engine.pod_criteria import PodNetworks
from cilia.model.policy.engine.rules import parse_prefix
from services.identity.numbers import reserved_identity

MAX_REMEMBERED: Final = 1 << 16


class _Comparison(NamedTuple):
    """What all pods with one identity and the same omitted keys have in common."""

    differs: bool
    lacking: frozenset[PodCriterion]
    networks: Labels | None
    """The identity's labels for networks; None if it never has any."""


def given_labels(identity: Labels) -> Labels:
    """Return those labels of an identity that its pods' requests contained."""
    return frozenset(each for each in identity if each.source != NAMED_PORT and each.key not in NETWORK_KEYS.values())


def omitted_labels(texts: Iterable[str], identity: Labels) -> tuple[str, ...]:
    """Return those of a pod's labels that its identity lacks."""
    kept = set(map(str, identity))
    return tuple(text for text in texts if text not in kept and Label.parse(text) not in identity)


class Labeller:
    """The label rules together with one set of criteria.

    Args:
        requested: The label keys that remote clusters select by.
    """

    def __init__(self, rules: LabelFilter, criteria: Set[PodCriterion], requested: Set[ScopedKey]) -> None:
        self.criteria, self.requested = criteria, requested
        self._networks = PodNetworks(criteria)
        self._by_namespace: dict[str, list[PodCriterion]] = {}
        labels = [each for each in criteria if each.kind is not PodCriterionKind.NETWORK]
        for each in labels:
            self._by_namespace.setdefault(each.namespace, []).append(each)
        self.filter = rules.counting({*requested, *((each.namespace, each.value) for each in labels)})
        self._namespaces = {namespace for namespace, _ in self.filter.counted}
        self._compare = lru_cache(maxsize=MAX_REMEMBERED)(self._compare_labels)

    def with_networks(self, labels: Labels, row: Endpoint) -> Labels:
        """Add the labels for a pod's addresses to its filtered labels."""
        return labels | self._networks.labels_of((row.ipv4, row.ipv6)) if _may_have_networks(labels) else labels

    def find_lacking(self, row: Endpoint, identity: str) -> frozenset[PodCriterion] | None:
        """Return the criteria that a local pod's identity lacks; None if it is up to date.

        The result is empty if the identity differs for another reason, such as a surplus label.

        Args:
            identity: The canonical labels of the pod's identity.
        """
        differs, lacking, own = self._compare(identity, _omitted_keys(row))
        if own is None or own == self._networks.labels_of((row.ipv4, row.ipv6)):
            return lacking if differs else None
        lengths = {prefix.version: prefix.prefixlen for prefix in (parse_prefix(each.value) for each in own)}
        around = (*self._networks.around(row.ipv4), *self._networks.around(row.ipv6))
        longer = (each for each in around if each.prefixlen > lengths.get(each.version, 0))
        return lacking | {PodCriterion(PodCriterionKind.NETWORK, "", str(each)) for each in longer}

    def find_unswitched(self, row: Endpoint, identity: str, previous: str) -> frozenset[PodCriterion]:
        """Return the criteria that a pod lacks while its node uses its previous identity."""
        gained = given_labels(from_canonical(identity)) - from_canonical(previous)
        before = replace(row, omitted_labels=(*(row.omitted_labels or ()), *sorted(map(str, gained))))
        return self.find_lacking(before, previous) or frozenset()

    def find_remote_lacking(self, row: Endpoint) -> list[PodCriterion]:
        """Return the criteria that the identity of a remote cluster's pod is known to lack."""
        criteria = self._label_criteria(row.namespace) if row.omitted_labels else ()
        omitted = {each.partition(":")[2] for each in row.omitted_labels or ()} if criteria else ()
        return [each for each in criteria if each.value in omitted]

    def _label_criteria(self, namespace: str) -> list[PodCriterion]:
        return [each for scope in {"", namespace} for each in self._by_namespace.get(scope, ())]

    def _compare_labels(self, identity: str, omitted: tuple[str, ...] | None) -> _Comparison:
        stored = from_canonical(identity)
        own = given_labels(stored)
        full = own | frozenset(map(Label.parse, omitted or ()))
        wanted, namespace = self.filter.identity_labels(full), namespace_of(full)
        networks = frozenset(each for each in stored if each.key in NETWORK_KEYS.values())
        criteria: Iterable[PodCriterion] = self._label_criteria(namespace)
        if omitted is None:  # the pod may have any label
            differs = wanted != own or not self._namespaces.isdisjoint(("", namespace))
        else:
            differs, gained = wanted != own, {each.key for each in wanted - own}
            criteria = (each for each in criteria if each.value in gained)
        return _Comparison(differs, frozenset(criteria), networks if _may_have_networks(own) else None)


def _omitted_keys(row: Endpoint) -> tuple[str, ...] | None:
    """Return the omitted labels without values, which is equal for the pods of a workload."""
    if row.omitted_labels is None:
        return () if row.is_on_cilium else None  # no agent could list them
    return tuple(each.partition("=")[0] for each in row.omitted_labels)


def _may_have_networks(labels: Labels) -> bool:
    """A gateway's replicas keep one identity, and a reserved identity has no further labels."""
    return INGRESS not in labels and reserved_identity(labels) is None
