"""Indexes selectors and identities, to find matches without testing every pair.

A selector is indexed by an *anchor*, a label that every matching identity must have. An identity is
indexed by each of its labels. A new identity or selector is thus tested against few candidates.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Set
from dataclasses import dataclass
from functools import lru_cache
from itertools import starmap
from typing import Final, NamedTuple, TypeVar

from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMED_PORT, NAMESPACE, Labels
from cilia.contracts.node_addresses import NODE_CIDR, UNDERLAY
from cilia.contracts.tables import REMOTE_POD, UNKNOWN_PODS
from cilia.policy.engine.clusters import UNNAMED, LocalScope, clusters_of, ports_named_by, remote_labels, tests_cluster
from cilia.policy.engine.gateways import INGRESS_KEY, visible_labels
from cilia.policy.engine.pod_addresses import PodAddresses, are_listed
from cilia.policy.engine.rules import (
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
    within,
)

COMMON_KEYS: Final = frozenset({NAMESPACE, CLUSTER})
MIN_BULK_CANDIDATES: Final = 64
"""Number of identities from which local pods are matched by set operations, not one by one."""
T = TypeVar("T")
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
_CLUSTER_KEYS: Final = (("k8s", CLUSTER), (ANY_SOURCE, CLUSTER))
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
            prefix = parse_prefix(label.key)
            prefixes = (*prefixes, prefix)
            view.update(_covering_labels(prefix, named))
        elif label.source == NODE_CIDR:
            prefixes = (*prefixes, parse_prefix(label.key))
    # A label filter may drop the namespace label, and a hypothetical pod has no identity ID.
    if cluster or is_any_pod(identity) or ("k8s", NAMESPACE) in view:
        view = _NAMESPACED | view | dict.fromkeys(_CLUSTER_KEYS, cluster or home.name)
    if not cluster:
        underlay = _underlay_peer(identity, labels, named) if (RESERVED, "remote-node") in view else None
        return Peer(identity, view, prefixes, ports, is_unknown=identity == ANY_POD, underlay=underlay)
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
    if selector.is_remote_only and not peer.cluster:
        return False
    if (peer.cluster and not covers_cluster(selector, peer)) or (peer.is_unknown and not tests_only_cluster(selector)):
        return False
    if peer.underlay is not None:
        peer = matched_form(selector, peer)
    block = selector.block
    if block is not None and not _contains_all(block, peer.prefixes):
        return False
    if selector.listed is not None and not are_listed(peer.prefixes, selector.listed):
        return False
    labels = visible_labels(selector, peer.labels) if selector.is_subject else peer.labels
    return all(requirement.admits(labels) for requirement in selector.requirements)


def covers_cluster(selector: Selector, peer: Peer) -> bool:
    """Return True if a selector covers the peer's cluster."""
    clusters = clusters_of(selector)
    return not peer.cluster or (not peer.must_be_named if clusters is None else clusters is Clusters.ALL)


def _may_select_pods(selector: Selector, cluster: LabelView) -> bool:
    """Return False only if a selector certainly cannot match any pod of the local cluster."""
    others = tuple(item for item in selector.requirements if (item.source, item.key) != INGRESS_KEY)
    return not excludes_pods(Selector(others)) and all(
        item.admits(cluster) for item in filter(tests_cluster, selector.requirements)
    )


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


def _contains_all(block: Block, prefixes: Collection[Prefix]) -> bool:
    """Return True if there are prefixes of a block's family, and the block contains them all."""
    if isinstance(prefixes, PodAddresses):
        return prefixes.are_within(block)
    concerned = [prefix for prefix in prefixes if prefix.version == block.cidr.version]
    return bool(concerned) and all(map(block.holds, concerned))


def _anchor_choices(selector: Selector) -> list[tuple[Anchor, ...]]:
    """Return lists of labels, the narrowest first. A selected peer has a label of every list."""
    return [
        ((item.source, item.key),)
        if item.operator is Operator.EXISTS or item.source == CIDR_GROUP  # groups give a key several values
        else tuple((item.source, item.key, value) for value in item.values)
        for item in sorted(selector.requirements, key=_selectivity_key)
        if item.operator in (Operator.IN, Operator.EXISTS)
    ]


def _selectivity_key(item: Requirement) -> tuple[bool, bool, int]:
    return (item.operator is Operator.EXISTS and item.source != CIDR, item.key in COMMON_KEYS, len(item.values))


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


class SelectorIndex:
    """The selectors in use and the identities that they match, updated on every change.

    Callers must not modify the sets that the index returns.
    """

    def __init__(self, cluster: str = "") -> None:
        self._local_cluster: LabelView = dict.fromkeys(_CLUSTER_KEYS, cluster)
        self._selections: dict[Selector, Selection] = {}
        self._selecting: dict[Identity, set[Selection]] = {}
        self._peers: dict[Identity, Peer] = {}
        self._by_anchor: defaultdict[Anchor, set[Selection]] = defaultdict(set)
        self._unanchored: set[Selection] = set()
        self._of_blocks: set[Selection] = set()
        self._with_exceptions: set[Selection] = set()
        self._by_label: defaultdict[Anchor, set[Identity]] = defaultdict(set)
        self._named_by_label: defaultdict[Anchor, set[Identity]] = defaultdict(set)
        """A separate index of ``must_be_named`` peers, so that they cost other selectors
        nothing.
        """
        self.others: set[Identity] = set()
        """All identities that do not belong to pods of the local cluster."""
        self.remote: dict[int, set[Identity]] = {REMOTE_POD: set(), UNKNOWN_PODS: set()}
        """The identities of remote clusters, by :attr:`Peer.remoteness`."""

    def in_cluster(self, peer: Peer) -> Set[Identity]:
        """Return all identities of a remote pod's cluster."""
        return self._index_for(peer)["k8s", CLUSTER, peer.cluster]

    def selecting(self, identity: Identity) -> Set[Selection]:
        """Return the selectors in use that select an identity."""
        return self._selecting.get(identity, NO_SELECTIONS)

    def peer(self, identity: Identity) -> Peer | None:
        """Return the peer for an identity, or None if it is unknown."""
        return self._peers.get(identity)

    def local_pods(self) -> set[Identity]:
        """Return the identities of this cluster's pods, with ``reserved:pod``, as a new set."""
        return self._peers.keys() - self.others

    def seen(self, identity: Identity) -> PeerInfo | None:
        """Return an identity's matching selectors and named ports, or None if it is unknown."""
        peer = self._peers.get(identity)
        return (
            PeerInfo(frozenset(self._selecting[identity]), peer.ports, peer.remoteness, peer.cluster) if peer else None
        )

    def use(self, selector: Selector) -> Selection:
        """Take a reference to a selector. The first reference adds it to the index."""
        selection = self._selections.get(selector)
        if selection is None:
            selection = Selection(selector, set(), may_select_our_pods=_may_select_pods(selector, self._local_cluster))
            self._selections[selector] = selection
            self._index_selection(selection)
            selection.members.update(self._find_matches(selector))
            for identity in selection.members:
                self._selecting[identity].add(selection)
        selection.users += 1
        return selection

    def select(self, selector: Selector) -> Iterable[Identity]:
        """Return the identities that a selector matches. The selector need not be in use."""
        selection = self._selections.get(selector)
        return self._find_matches(selector) if selection is None else selection.members

    def _find_matches(self, selector: Selector) -> Iterable[Identity]:
        files = (self._by_label, self._named_by_label) if clusters_of(selector) is Clusters.ALL else (self._by_label,)
        choices = (
            [file[anchor] for file in files for anchor in anchors if anchor in file]
            for anchors in _anchor_choices(selector) or [((),)]
        )
        candidates = set[Identity]().union(*min(choices, key=lambda filed: sum(map(len, filed))))
        found = set[Identity]()
        if len(candidates) >= MIN_BULK_CANDIDATES and tests_only_labels(selector):
            found = candidates.difference(self.others, self._by_label.get(INGRESS_KEY, ()), (ANY_POD,))
            candidates -= found
            for item in selector.requirements:
                having = set[Identity]().union(
                    *(found & self._by_label.get(each, set()) for each in labels_tested_by(item))
                )
                found = having if item.operator in (Operator.IN, Operator.EXISTS) else found - having
        found.update(identity for identity in candidates if selects(selector, self._peers[identity]))
        return found

    def _index_for(self, peer: Peer) -> defaultdict[Anchor, set[Identity]]:
        return self._named_by_label if peer.must_be_named else self._by_label

    def _index_selection(self, selection: Selection) -> None:
        if selection.selector.is_by_address:
            self._of_blocks.add(selection)
            if selection.selector.block is None or selection.selector.block.excepts:
                self._with_exceptions.add(selection)
        # The least used anchors, because thousands of namespaces may each select "app=web".
        selection.anchors = min(
            _anchor_choices(selection.selector),
            key=lambda anchors: sum(len(self._by_anchor.get(anchor, ())) for anchor in anchors),
            default=(),
        )
        if not selection.anchors:
            self._unanchored.add(selection)
        for anchor in selection.anchors:
            self._by_anchor[anchor].add(selection)

    def release(self, selection: Selection) -> None:
        """Release a reference. The last release removes the selector, but keeps its ``members``."""
        selection.users -= 1
        if selection.users:
            return
        del self._selections[selection.selector]
        for identity in selection.members:
            self._selecting[identity].discard(selection)
        self._unanchored.discard(selection)
        self._of_blocks.discard(selection)
        self._with_exceptions.discard(selection)
        for anchor in selection.anchors:
            _discard(self._by_anchor, anchor, selection)

    def put(self, peer: Peer) -> None:
        """Add or replace an identity. Only selectors that may match its labels are evaluated."""
        self.remove(peer.identity)
        self._peers[peer.identity] = peer
        if peer.cluster or not is_any_pod(peer.identity):
            self.others.add(peer.identity)
        if peer.cluster:
            self.remote[peer.remoteness].add(peer.identity)
        file = self._index_for(peer)
        for label in _index_keys(peer):
            file[label].add(peer.identity)
        selecting = self._selecting[peer.identity] = self.match(peer)
        for selection in selecting:
            selection.members.add(peer.identity)

    def match(self, peer: Peer) -> set[Selection]:
        """Return the selectors in use that select a peer, which need not be in the index."""
        anchored = filter(None, map(self._by_anchor.get, _index_keys(peer)))
        return {selection for selection in self._unanchored.union(*anchored) if selects(selection.selector, peer)}

    def readdress(self, identity: Identity, *, outermost: bool) -> Set[Selection]:
        """Re-evaluate the selectors by address after an identity's pod addresses have changed.

        Args:
            outermost: The lowest or highest address has changed. Otherwise only address lists and
                blocks with exceptions are evaluated.

        Returns:
            The selectors that have started or stopped matching the identity.
        """
        changed = self.find_readdressed(identity, outermost=outermost)
        self._selecting[identity] ^= changed
        for selection in changed:
            selection.members ^= {identity}
        return changed

    def find_readdressed(self, identity: Identity, *, outermost: bool = True) -> Set[Selection]:
        """Return the result of :meth:`readdress` without changing the index."""
        peer, selecting = self._peers[identity], self._selecting[identity]
        candidates = self._of_blocks if outermost else self._with_exceptions
        return {each for each in candidates if selects(each.selector, peer) is not (each in selecting)}

    def remove(self, identity: Identity) -> None:
        """Remove an identity. An unknown identity is ignored."""
        peer = self._peers.pop(identity, None)
        if peer is None:
            return
        self.others.discard(identity)
        if peer.cluster:
            self.remote[peer.remoteness].discard(identity)
        for selection in self._selecting.pop(identity):
            selection.members.discard(identity)
        for label in _index_keys(peer):
            _discard(self._index_for(peer), label, identity)


def _discard(index: dict[Anchor, set[T]], anchor: Anchor, item: T) -> None:
    index[anchor].discard(item)
    if not index[anchor]:
        del index[anchor]


def _index_keys(peer: Peer) -> list[Anchor]:
    view = peer.labels if peer.underlay is None else peer.labels | peer.underlay.labels
    return [(), *(anchor for (source, key), value in view.items() for anchor in ((source, key), (source, key, value)))]
