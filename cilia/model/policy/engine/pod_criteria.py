"""Finds the label keys and networks by which a policy tells pods apart.

The identity component and the offline tools share this module, so that their verdicts agree.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from cilia.contracts.labels import DEFAULT_SOURCE, NAME_OF_NAMESPACE, NAMESPACE, NAMESPACE_LABELS, Label, Labels
from cilia.contracts.pod_criteria import NETWORK_KEYS, PodCriterion, PodCriterionKind
from cilia.model.policy.engine.clusters import clusters_of
from cilia.model.policy.engine.pod_addresses import parse_address
from cilia.model.policy.engine.rules import ANY_SOURCE, Clusters, Operator, Policy, Prefix, Selector, parse_prefix

_CLUSTER_DNS: Final = PodCriterion(PodCriterionKind.LABEL, "kube-system", "k8s-app")
"""``domainNames`` trusts the resolvers that have this label (:mod:`.tiers`)."""
_POD_SOURCES: Final = (DEFAULT_SOURCE, ANY_SOURCE, "container")
_NAMESPACE_KEYS: Final = (NAMESPACE, NAMESPACE_LABELS + NAME_OF_NAMESPACE)
_PEER_KINDS: Final = {
    None: PodCriterionKind.PEER_LABEL,
    Clusters.LOCAL: PodCriterionKind.LABEL,
    Clusters.ALL: PodCriterionKind.MESH_LABEL,
}


def pod_criteria_of(policy: Policy) -> set[PodCriterion]:
    """Return every label key and network that a policy's selectors test on pods."""
    found = {each for spec in policy.specs for each in _label_criteria(spec.subject, PodCriterionKind.LABEL)}
    if any(spec.has_domain_names for spec in policy.specs):
        found.add(_CLUSTER_DNS)
    for peer in {peer for spec in policy.all_specs for rule in spec.rules for peer in rule.peers or ()}:
        found.update(_label_criteria(peer, _PEER_KINDS[clusters_of(peer)]))
        named = (peer.block.cidr, *peer.block.excepts) if peer.block and not policy.shadow else ()
        found.update(PodCriterion(PodCriterionKind.NETWORK, "", str(each)) for each in named if each.prefixlen)
    return found


def _label_criteria(selector: Selector, kind: PodCriterionKind) -> Iterator[PodCriterion]:
    """Limit the keys to the selector's namespaces, so that other pods keep their identities."""
    tested = [each for each in selector.requirements if each.source in _POD_SOURCES]
    scopes = (each.values for each in tested if each.key in _NAMESPACE_KEYS and each.operator is Operator.IN)
    for namespace in min(scopes, key=len, default=("",)):
        yield from (PodCriterion(kind, namespace, each.key) for each in tested)


class PodNetworks:
    """The prefixes among some criteria. Pods of one identity are inside the same of them."""

    def __init__(self, criteria: Iterable[PodCriterion]) -> None:
        by_size: dict[tuple[int, int], dict[int, Prefix]] = {}
        for prefix in (parse_prefix(each.value) for each in criteria if each.kind is PodCriterionKind.NETWORK):
            bits = prefix.max_prefixlen - prefix.prefixlen
            by_size.setdefault((prefix.version, bits), {})[int(prefix.network_address) >> bits] = prefix
        self._by_size = sorted(by_size.items())
        """IP version and number of host bits, with the prefixes by their network number."""

    def __bool__(self) -> bool:
        return bool(self._by_size)

    def around(self, address: str) -> list[Prefix]:
        """Return the prefixes that contain an address, the longest first."""
        if not (self._by_size and address):
            return []
        family, number = 6 if ":" in address else 4, parse_address(address)
        found = (prefixes.get(number >> bits) for (version, bits), prefixes in self._by_size if version == family)
        return [each for each in found if each is not None]

    def labels_of(self, addresses: Iterable[str]) -> Labels:
        """Return the labels that a pod's identity has for its addresses."""
        longest = (prefix for address in addresses for prefix in self.around(address)[:1])
        return frozenset(Label(DEFAULT_SOURCE, NETWORK_KEYS[each.version], str(each)) for each in longest)
