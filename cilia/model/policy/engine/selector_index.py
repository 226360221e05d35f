"""Indexes selectors and identities, to find matches without testing every pair.

A selector is indexed by an *anchor*, a label that every matching identity must have. An identity is
indexed by each of its labels. A new identity or selector is thus tested against few candidates.
"""

from collections import defaultdict
from collections.abc import Iterable, Set
from typing import Final, TypeVar

from cilia.contracts.identities import is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER
from cilia.contracts.tables import REMOTE_POD, UNKNOWN_PODS
from cilia.model.policy.engine.clusters import clusters_of, tests_cluster
from cilia.model.policy.engine.gateways import INGRESS_KEY
from cilia.model.policy.engine.rules import (
    CIDR,
    CIDR_GROUP,
    Clusters,
    LabelView,
    Operator,
    Requirement,
    Selector,
)
from cilia.model.policy.engine.selectors import (
    ANY_POD,
    CLUSTER_KEYS,
    COMMON_KEYS,
    NO_SELECTIONS,
    Anchor,
    Peer,
    PeerInfo,
    Selection,
    excludes_pods,
    labels_tested_by,
    selects,
    tests_only_labels,
)

MIN_BULK_CANDIDATES: Final = 64
"""Number of identities from which local pods are matched by set operations, not one by one."""
T = TypeVar("T")


class SelectorIndex:
    """The selectors in use and the identities that they match, updated on every change.

    Callers must not modify the sets that the index returns.
    """

    def __init__(self, cluster: str = "") -> None:
        self._local_cluster: LabelView = dict.fromkeys(CLUSTER_KEYS, cluster)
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
            if (block := selection.selector.block) is None or block.excepts or block.one_suffices:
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
                blocks with exceptions or ``one_suffices`` are evaluated.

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


def _may_select_pods(selector: Selector, cluster: LabelView) -> bool:
    """Return False only if a selector certainly cannot match any pod of the local cluster."""
    others = tuple(item for item in selector.requirements if (item.source, item.key) != INGRESS_KEY)
    return not excludes_pods(Selector(others)) and all(
        item.admits(cluster) for item in filter(tests_cluster, selector.requirements)
    )
