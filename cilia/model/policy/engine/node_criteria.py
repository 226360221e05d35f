"""Computes the identity labels for the addresses of nodes and Kubernetes API servers.

The labels depend on *criteria*: the CIDRs and node labels that policies name, and the addresses of
the API servers. The identity component and the offline simulation share this module, so that their
verdicts agree.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from cilia.contracts.identities import Reserved
from cilia.contracts.labels import NODE, Label, Labels
from cilia.contracts.node_addresses import NODE_CIDR, OTHER_VALUE, UNDERLAY, Criterion, CriterionKind
from cilia.model.policy.engine.rules import Policy, Prefix, cidr_label, parse_prefix

API_SERVER: Final = Label.parse(Reserved.KUBE_APISERVER.label)
HOST_LABEL: Final = Label.parse(Reserved.HOST.label)
REMOTE_NODE: Final = Label.parse(Reserved.REMOTE_NODE.label)
SERVER_KINDS: Final = (CriterionKind.LISTED_SERVER, CriterionKind.CONFIGURED_SERVER)
_OWN_NODE: Final = Criterion(CriterionKind.LABEL, "(own node)")
"""Gives a node its labels towards its own pods too. No label has this key."""


def criteria_of(policy: Policy) -> Iterator[Criterion]:
    """Yield the prefixes and node labels that a policy's rules name."""
    yield from (Criterion(CriterionKind.CIDR, str(prefix)) for prefix in policy.prefixes)
    if any(spec.tier for spec in policy.specs) and policy.prefixes:
        # Only the nodes of remote clusters then have no prefix label.
        yield from (Criterion(CriterionKind.BLOCK, each) for each in ("0.0.0.0/0", "::/0"))
    for tier, peer in (
        (spec.tier, peer) for spec in policy.all_specs for rule in spec.rules for peer in rule.peers or ()
    ):
        if peer.block is not None:
            yield from (Criterion(CriterionKind.BLOCK, str(each)) for each in (peer.block.cidr, *peer.block.excepts))
        for item in peer.requirements:
            if item.source == NODE:
                yield Criterion(CriterionKind.LABEL, item.key)
                yield from (Criterion(CriterionKind.LABEL, f"{item.key}={value}") for value in item.values)
                if tier:
                    yield _OWN_NODE


class NodeCriteria:
    """The criteria in effect: the union of those of several sources, such as policies."""

    def __init__(self, *, cidrs_match_nodes: bool) -> None:
        self._cidrs_match_nodes = cidrs_match_nodes
        self._of_source: dict[str, frozenset[Criterion]] = {}
        self._uses = Counter[Criterion]()
        self._prefixes: dict[tuple[int, int], dict[int, Label]] = {}
        """IP version and number of host bits -> network number -> label."""

    def normalise(self, criteria: Iterable[Criterion]) -> Iterator[Criterion]:
        """Turn the prefixes of Cilium's kinds into blocks if they match nodes; else drop them."""
        for each in criteria:
            if each.kind is not CriterionKind.CIDR:
                yield each
            elif self._cidrs_match_nodes:
                yield Criterion(CriterionKind.BLOCK, each.value)

    def put(self, source: str, criteria: Iterable[Criterion]) -> list[Criterion]:
        """Replace the criteria of a source; return those that came into or went out of effect."""
        new, old = frozenset(self.normalise(criteria)), self._of_source.pop(source, frozenset())
        if new:
            self._of_source[source] = new
        added = [each for each in new - old if each not in self._uses]
        self._uses.update(new - old)
        self._uses.subtract(old - new)
        removed = [each for each in old - new if not self._uses[each]]
        for each in removed:
            del self._uses[each]
        for each in (*removed, *added):
            if each.kind is CriterionKind.BLOCK:
                self._index_prefix(parse_prefix(each.value), is_named=each in self._uses)
        return added + removed

    def _index_prefix(self, prefix: Prefix, *, is_named: bool) -> None:
        bits, label = prefix.max_prefixlen - prefix.prefixlen, cidr_label(prefix)
        networks, number = self._prefixes.setdefault((prefix.version, bits), {}), int(prefix.network_address) >> bits
        if is_named:
            networks[number] = label if self._cidrs_match_nodes else label._replace(source=NODE_CIDR)
        else:
            networks.pop(number, None)

    def is_api_server(self, address: str) -> bool:
        """Return True if an API server has an address, which is given as a prefix."""
        return any((kind, address) in self._uses for kind in SERVER_KINDS)

    def selected_labels(self, labels: Mapping[str, str]) -> dict[str, str]:
        """Reduce a node's labels to those that selectors can distinguish."""
        return {
            key: value if (CriterionKind.LABEL, f"{key}={value}") in self._uses else OTHER_VALUE
            for key, value in labels.items()
            if (CriterionKind.LABEL, key) in self._uses
        }

    def labels_of(
        self, address: Prefix | None, labels: Mapping[str, str], *, is_api_server: bool, underlay: Prefix | None = None
    ) -> tuple[Labels, Labels]:
        """Return the labels of a node's address for the pods of other nodes, and for its own pods.

        An empty set stands for the reserved identity, ``remote-node`` or ``host``.

        Args:
            underlay: If the address is a gateway, the node's own address of the same family.
        """
        common = {API_SERVER} if is_api_server else set()
        if address is not None and (longest := self._longest_prefix(address)):
            common.add(longest)
        remote = common | {Label(NODE, key, value) for key, value in labels.items()}
        own = set(remote if _OWN_NODE in self._uses else common)
        if underlay is not None and (label := self._longest_prefix(underlay)) and label not in common:
            remote.add(label._replace(source=UNDERLAY + label.source))
        return frozenset(remote and remote | {REMOTE_NODE}), frozenset(own and own | {HOST_LABEL})

    def _longest_prefix(self, address: Prefix) -> Label | None:
        number = int(address.network_address)
        for version, bits in sorted(self._prefixes):
            if version == address.version and (label := self._prefixes[version, bits].get(number >> bits)):
                return label
        return None
