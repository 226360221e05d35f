"""Matches a selector against an identity."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import starmap
from typing import Final, NamedTuple

from cilia.contracts.gateway_labels import GATEWAY_KEY
from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMED_PORT, NAMESPACE, Labels
from cilia.contracts.node_addresses import NODE_CIDR, UNDERLAY
from cilia.contracts.tables import REMOTE_POD, UNKNOWN_PODS
from cilia.model.policy.engine.clusters import (
    UNNAMED,
    LocalScope,
    clusters_of,
    ports_named_by,
    remote_labels,
    tests_cluster,
)
from cilia.model.policy.engine.gateways import REMOTE_GATEWAY_KEY, visible_labels
from cilia.model.policy.engine.pod_addresses import PodAddresses, are_listed
from cilia.model.policy.engine.rules import (
    ANY_SOURCE,
    CIDR,
    CIDR_GROUP,
    RESERVED,
    Block,
    Clusters,
    LabelView,
    Operator,
    Prefix,
    Requirement,
    Selector,
    parse_prefix,
    unmap,
    within,
)

COMMON_KEYS: Final = frozenset({NAMESPACE, CLUSTER})
Anchor = tuple[str, ...]
"""(source, key) or (source, key, value). All identities are also indexed under ()."""


@dataclass(frozen=True, slots=True)
class ContainerPort:
    """A port that the pods of an identity name."""

    name: str
    protocol: int
    port: int


@dataclass(frozen=True, eq=False, slots=True)
class Peer:
    """An identity in the form that selectors match.

    Attributes:
        labels: For a CIDR identity, these include the labels of all covering prefixes.
        prefixes: The identity's CIDR, or the addresses of its pods.
        cluster: The remote cluster of the identity's pods; empty for all other identities.
        must_be_named: Selectors with the default cluster scope do not match this remote identity.
        is_unknown: The identity represents a cluster's pods whose labels are unknown. A selector
            matches it only if it matches every possible pod of that cluster.
        underlay: For a gateway address, the same node at its underlay address.
    """

    identity: Identity
    labels: LabelView
    prefixes: Collection[Prefix] = ()
    ports: frozenset[ContainerPort] = frozenset()
    cluster: str = ""
    must_be_named: bool = False
    is_unknown: bool = False
    underlay: "Peer | None" = None

    @property
    def remoteness(self) -> int:
        """REMOTE_POD or UNKNOWN_PODS for an identity of a remote cluster; otherwise 0."""
        return 0 if not self.cluster else UNKNOWN_PODS if self.is_unknown else REMOTE_POD


ANY_POD: Final = Identity(Reserved.POD)
"""The identity of any pod of the local cluster that a node does not need to distinguish."""
_NAMESPACED: Final[LabelView] = {("k8s", NAMESPACE): "", (ANY_SOURCE, NAMESPACE): ""}
CLUSTER_KEYS: Final = (("k8s", CLUSTER), (ANY_SOURCE, CLUSTER))
NO_GROUP_LABELS: Final[Mapping[Prefix, LabelView]] = {}


def make_peer(
    identity: Identity,
    labels: Labels,
    *,
    addresses: Collection[Prefix] = (),
    ports: frozenset[ContainerPort] = frozenset(),
    named: Mapping[Prefix, LabelView] = NO_GROUP_LABELS,
    home: LocalScope = UNNAMED,
) -> Peer:
    """Prepare an identity for matching. A remote identity has only labels, which encode its ports.

    Args:
        addresses: The addresses of its pods. They are not copied, so the result follows changes.
        named: The labels of the prefixes in CIDR groups. They also apply to all subnets.
    """
    cluster = home.remote_of(labels)
    if cluster:
        labels, addresses = remote_labels(labels, cluster), ()
        ports = frozenset(starmap(ContainerPort, ports_named_by(labels)))
    view: LabelView = {}
    prefixes = addresses
    for label in sorted(labels):
        if label.source == NAMED_PORT:
            continue
        own, of_any_source = _view_keys(label.source, label.key)
        view[own] = label.value
        view.setdefault(of_any_source, label.value)
        if label.source == CIDR:
            prefix = unmap(parse_prefix(label.key))
            prefixes = (*prefixes, prefix)
            view.update(_covering_labels(prefix, named))
        elif label.source == NODE_CIDR:
            prefixes = (*prefixes, parse_prefix(label.key))
    # A label filter may drop the namespace label, and a hypothetical pod has no identity ID.
    if cluster or is_any_pod(identity) or ("k8s", NAMESPACE) in view:
        view = _NAMESPACED | view | dict.fromkeys(CLUSTER_KEYS, cluster or home.name)
    if not cluster:
        underlay = _underlay_peer(identity, labels, named) if (RESERVED, "remote-node") in view else None
        return Peer(identity, view, prefixes, ports, is_unknown=identity == ANY_POD, underlay=underlay)
    if ("k8s", GATEWAY_KEY) in view:
        view[REMOTE_GATEWAY_KEY] = ""
    return Peer(identity, view, (), ports, cluster, home.peers is Clusters.LOCAL, is_unknown=len(labels) == 1)


def _underlay_peer(identity: Identity, labels: Labels, named: Mapping[Prefix, LabelView]) -> Peer | None:
    if not any(label.source.startswith(UNDERLAY) for label in labels):
        return None
    kept = (label for label in labels if label.source not in (CIDR, NODE_CIDR))
    own = frozenset(label._replace(source=label.source.removeprefix(UNDERLAY)) for label in kept)
    return make_peer(identity, own, named=named)


def matched_form(selector: Selector, peer: Peer) -> Peer:
    """Return the form of a peer that a selector is matched against.

    Through a tunnel, a node connects to pods from its gateway address. An ingress CIDR that
    contains the node's underlay address is matched against that address, and so are its exceptions,
    as with native routing. Any other CIDR is matched against the gateway address.
    """
    node = peer.underlay
    if node is None or not selector.is_source_cidr:
        return peer
    if selector.block is not None:
        return node if any(within(each, selector.block.cidr) for each in node.prefixes) else peer
    needed = (item for item in selector.requirements if (item.source, item.operator) != (CIDR, Operator.ABSENT))
    return node if all(item.admits(node.labels) for item in needed) else peer


@lru_cache(maxsize=1024)
def _view_keys(source: str, key: str) -> tuple[tuple[str, str], tuple[str, str]]:
    """Return a label's two keys in a view. Views share them, to save memory."""
    return (source, key), (ANY_SOURCE, key)


def _covering_labels(prefix: Prefix, named: Mapping[Prefix, LabelView]) -> LabelView:
    view: LabelView = {}
    for length in range(prefix.prefixlen + 1):
        outer = prefix.supernet(new_prefix=length)
        view[CIDR, str(outer)] = ""
        view.update(named.get(outer, {}))
    return view


def selects(selector: Selector, peer: Peer) -> bool:
    """Return True if a selector matches a peer.

    An IP block matches an identity only if it contains all pod addresses of the block's family. A
    pod is thus never allowed because of another pod's address.
    """
    if (selector.is_remote_only and not peer.cluster) or (selector.lacks_address and peer.prefixes):
        return False
    if (peer.cluster and not covers_cluster(selector, peer)) or (peer.is_unknown and not tests_only_cluster(selector)):
        return False
    if peer.underlay is not None:
        peer = matched_form(selector, peer)
    block = selector.block
    if block is not None and not (_contains_any if block.one_suffices else _contains_all)(block, peer.prefixes):
        return False
    if selector.listed is not None and not are_listed(peer.prefixes, selector.listed):
        return False
    labels = visible_labels(selector, peer.labels) if selector.is_subject else peer.labels
    return all(requirement.admits(labels) for requirement in selector.requirements)


def covers_cluster(selector: Selector, peer: Peer) -> bool:
    """Return True if a selector covers the peer's cluster."""
    clusters = clusters_of(selector)
    return not peer.cluster or (not peer.must_be_named if clusters is None else clusters is Clusters.ALL)


def excludes_pods(selector: Selector) -> bool:
    """Return True if a selector requires a label that only nodes, prefixes or entities have.

    The only pods that it can match are the replicas of local gateways.
    """
    return any(
        item.operator in (Operator.IN, Operator.EXISTS) and item.source in (RESERVED, CIDR, CIDR_GROUP)
        for item in selector.requirements
    )


def tests_only_cluster(selector: Selector) -> bool:
    """Return True if a selector tests only a pod's cluster, or that the pod has a namespace."""
    return not selector.is_by_address and all(
        tests_cluster(item) or (item.operator is Operator.EXISTS and (item.source, item.key) in _NAMESPACED)
        for item in selector.requirements
    )


def tests_only_labels(selector: Selector) -> bool:
    """Return True if :func:`labels_tested_by` decides which local pods match, except gateways."""
    return not (selector.is_by_address or selector.is_remote_only) and all(
        item.source != CIDR_GROUP for item in selector.requirements
    )


def labels_tested_by(item: Requirement) -> list[Anchor]:
    """Return the labels of which a peer needs one (``In``, ``Exists``), or must have none."""
    if item.operator in (Operator.EXISTS, Operator.ABSENT):
        return [(item.source, item.key)]
    return [(item.source, item.key, value) for value in item.values]


def _contains_any(block: Block, prefixes: Collection[Prefix]) -> bool:
    return prefixes.overlaps(block.cidr) if isinstance(prefixes, PodAddresses) else any(map(block.holds, prefixes))


def _contains_all(block: Block, prefixes: Collection[Prefix]) -> bool:
    """Return True if there are prefixes of a block's family, and the block contains them all."""
    if isinstance(prefixes, PodAddresses):
        return prefixes.are_within(block)
    concerned = [prefix for prefix in prefixes if prefix.version == block.cidr.version]
    return bool(concerned) and all(map(block.holds, concerned))


@dataclass(eq=False, slots=True)
class Selection:
    """A selector and the identities that it matches. All users of the selector share this
    object.
    """

    selector: Selector
    members: set[Identity]
    users: int = 0
    may_select_our_pods: bool = True
    anchors: tuple[Anchor, ...] = ()
    number: int = 0
    """The selector's digest, once a layer has needed it."""


NO_SELECTIONS: Final[frozenset[Selection]] = frozenset()


class PeerInfo(NamedTuple):
    """The state of a peer that determines its entries: matching selectors and named ports."""

    selecting: frozenset[Selection]
    ports: frozenset[ContainerPort]
    remoteness: int = 0
    cluster: str = ""
