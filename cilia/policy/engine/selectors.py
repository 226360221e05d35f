"""Selectors and the identities that they select, found without trying all pairs.

A selector is filed under an *anchor*: one label that whatever it selects must carry. Identities are
filed under each of their labels. So a new identity looks up few selectors, and a new selector few
identities.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMED_PORT, NAMESPACE, Labels
from cilia.policy.engine.pod_addresses import PodAddresses, are_listed
from cilia.policy.engine.rules import (
    ANY_SOURCE,
    CIDR,
    CIDR_GROUP,
    RESERVED,
    Block,
    LabelView,
    Operator,
    Prefix,
    Requirement,
    Selector,
    parse_prefix,
)

COMMON_KEYS: Final = frozenset({NAMESPACE, CLUSTER})
T = TypeVar("T")
Anchor = tuple[str, ...]
"""(source, key) or (source, key, value)."""


@dataclass(frozen=True, slots=True)
class ContainerPort:
    """A port that the pods of an identity name."""

    name: str
    protocol: int
    port: int


@dataclass(frozen=True, eq=False, slots=True)
class Peer:
    """An identity as selectors see it.

    Attributes:
        labels: With the labels of all covering prefixes if the identity stands for a prefix.
        prefixes: What the identity stands for outside of the cluster, or the addresses of its pods.
    """

    identity: Identity
    labels: LabelView
    prefixes: Collection[Prefix] = ()
    ports: frozenset[ContainerPort] = frozenset()


ANY_POD: Final = Peer(Identity(Reserved.POD), {("k8s", NAMESPACE): "", (ANY_SOURCE, NAMESPACE): ""})
"""Pod that nodes needn't tell from others: only what selects every pod there can be selects it."""
NOTHING_NAMED: Final[Mapping[Prefix, LabelView]] = {}


def view_peer(
    identity: Identity,
    labels: Labels,
    *,
    addresses: Collection[Prefix] = (),
    ports: frozenset[ContainerPort] = frozenset(),
    named: Mapping[Prefix, LabelView] = NOTHING_NAMED,
) -> Peer:
    """Prepare an identity for matching.

    Args:
        addresses: Those of its pods; the view goes with them as they change.
        named: What groups of prefixes say of theirs; it holds for all that lies within.
    """
    view: LabelView = {}
    prefixes = addresses
    for label in sorted(labels):
        if label.source == NAMED_PORT:
            continue
        view[label.source, label.key] = label.value
        view.setdefault((ANY_SOURCE, label.key), label.value)
        if label.source == CIDR:
            prefix = parse_prefix(label.key)
            prefixes = (*prefixes, prefix)
            view.update(_covering(prefix, named))
    if is_any_pod(identity):  # also if a user's filter of labels leaves the namespace out
        view = ANY_POD.labels | view
    return Peer(identity, view, prefixes, ports)


def _covering(prefix: Prefix, named: Mapping[Prefix, LabelView]) -> LabelView:
    view: LabelView = {}
    for length in range(prefix.prefixlen + 1):
        outer = prefix.supernet(new_prefix=length)
        view[CIDR, str(outer)] = ""
        view.update(named.get(outer, {}))
    return view


def selects(selector: Selector, peer: Peer) -> bool:
    """Tell whether a selector selects a peer.

    Of pods that share an identity either all have their addresses of the block's family in it or
    none counts: a peer is never let in for the address of another.
    """
    if peer is ANY_POD:
        return _selects_every_pod(selector)
    block = selector.block
    if block is not None and not _holds_all(block, peer.prefixes):
        return False
    if selector.listed is not None and not are_listed(peer.prefixes, selector.listed):
        return False
    return all(requirement.admits(peer.labels) for requirement in selector.requirements)


def may_select_pods(selector: Selector) -> bool:
    """Tell whether a selector could select a pod that has a namespace; if in doubt, it could."""
    return not any(
        item.operator in (Operator.IN, Operator.EXISTS) and item.source in (RESERVED, CIDR, CIDR_GROUP)
        for item in selector.requirements
    )


def _selects_every_pod(selector: Selector) -> bool:
    """Tell whether a selector asks no more of a pod than that it has a namespace."""
    return not selector.is_by_address and all(
        item.operator is Operator.EXISTS and (item.source, item.key) in ANY_POD.labels for item in selector.requirements
    )


def _holds_all(block: Block, prefixes: Collection[Prefix]) -> bool:
    """Tell whether a block holds all prefixes of its family, and there is one."""
    if isinstance(prefixes, PodAddresses):
        return prefixes.lie_in(block)
    concerned = [prefix for prefix in prefixes if prefix.version == block.cidr.version]
    return bool(concerned) and all(map(block.holds, concerned))


def _anchors(selector: Selector) -> tuple[Anchor, ...]:
    """Return the labels of which every selected peer has at least one; () if there is none to rely
    on.
    """
    positive = [item for item in selector.requirements if item.operator in (Operator.IN, Operator.EXISTS)]
    if not positive:
        return ()
    best = min(positive, key=_breadth)
    if best.operator is Operator.EXISTS:
        return ((best.source, best.key),)
    return tuple((best.source, best.key, value) for value in best.values)


def _breadth(item: Requirement) -> tuple[bool, bool, int]:
    return (item.operator is Operator.EXISTS and item.source != CIDR, item.key in COMMON_KEYS, len(item.values))


@dataclass(eq=False, slots=True)
class Selection:
    """A selector in use and whom it selects; one object for all its users, compared by identity."""

    selector: Selector
    members: set[Identity]
    users: int = 0


NO_SELECTIONS: Final[frozenset[Selection]] = frozenset()


class Seen(NamedTuple):
    """A peer as policy sees it: the selectors that select it, and the ports that its pods name."""

    selecting: frozenset[Selection]
    ports: frozenset[ContainerPort]


class SelectorIndex:
    """Selectors in use and the identities that they select; kept exact under every change.

    The sets that it hands out are its own, and not to be changed by others.
    """

    def __init__(self) -> None:
        self._selections: dict[Selector, Selection] = {}
        self._selecting: dict[Identity, set[Selection]] = {}
        self._peers: dict[Identity, Peer] = {}
        self._by_anchor: defaultdict[Anchor, set[Selection]] = defaultdict(set)
        self._unanchored: set[Selection] = set()
        self._of_blocks: set[Selection] = set()
        self._with_exceptions: set[Selection] = set()
        self._by_label: defaultdict[Anchor, set[Identity]] = defaultdict(set)
        self.others: set[Identity] = set()
        """Identities for which what holds for every pod doesn't."""

    def selecting(self, identity: Identity) -> Set[Selection]:
        """Return the selectors in use that select an identity."""
        return self._selecting.get(identity, NO_SELECTIONS)

    def peer(self, identity: Identity) -> Peer | None:
        """Return what is known of an identity."""
        return self._peers.get(identity)

    def seen(self, identity: Identity) -> Seen | None:
        """Return what policy sees of an identity now; None if it is not there."""
        peer = self._peers.get(identity)
        return Seen(frozenset(self._selecting[identity]), peer.ports) if peer is not None else None

    def use(self, selector: Selector) -> Selection:
        """Count one more user of a selector."""
        selection = self._selections.get(selector)
        if selection is None:
            selection = self._selections[selector] = Selection(selector, set())
            self._file(selection)
            selection.members.update(self._find(selector))
            for identity in selection.members:
                self._selecting[identity].add(selection)
        selection.users += 1
        return selection

    def select(self, selector: Selector) -> Iterable[Identity]:
        """Return the identities that a selector selects, be it in use or not."""
        selection = self._selections.get(selector)
        return self._find(selector) if selection is None else selection.members

    def _find(self, selector: Selector) -> Iterable[Identity]:
        anchors = _anchors(selector)
        filed = (self._by_label[anchor] for anchor in anchors if anchor in self._by_label)
        candidates = set[Identity]().union(*filed) if anchors else self._peers
        return (identity for identity in candidates if selects(selector, self._peers[identity]))

    def _file(self, selection: Selection) -> None:
        if selection.selector.is_by_address:
            self._of_blocks.add(selection)
            if selection.selector.block is None or selection.selector.block.excepts:
                self._with_exceptions.add(selection)
        anchors = _anchors(selection.selector)
        if not anchors:
            self._unanchored.add(selection)
        for anchor in anchors:
            self._by_anchor[anchor].add(selection)

    def disuse(self, selection: Selection) -> None:
        """Count one user less; the last one takes the selector away, and leaves the selection's
        members as they are.
        """
        selection.users -= 1
        if selection.users:
            return
        del self._selections[selection.selector]
        for identity in selection.members:
            self._selecting[identity].discard(selection)
        self._unanchored.discard(selection)
        self._of_blocks.discard(selection)
        self._with_exceptions.discard(selection)
        for anchor in _anchors(selection.selector):
            _discard(self._by_anchor, anchor, selection)

    def put(self, peer: Peer) -> None:
        """Add an identity, or take new facts about it; only selectors filed under its labels are
        asked.
        """
        self.remove(peer.identity)
        self._peers[peer.identity] = peer
        if not is_any_pod(peer.identity):
            self.others.add(peer.identity)
        labels = _filed_under(peer.labels)
        for label in labels:
            self._by_label[label].add(peer.identity)
        candidates = self._unanchored.union(*(self._by_anchor[label] for label in labels if label in self._by_anchor))
        selecting = {selection for selection in candidates if selects(selection.selector, peer)}
        self._selecting[peer.identity] = selecting
        for selection in selecting:
            selection.members.add(peer.identity)

    def readdress(self, identity: Identity, *, outermost: bool) -> Set[Selection]:
        """Look anew at the addresses of an identity's pods, which came or went; only selectors of
        blocks are asked.

        Args:
            outermost: The outermost addresses are others; if not, only blocks with exceptions, and
                lists, are asked.

        Returns:
            The selectors that select it no longer, or now.
        """
        changed = self.find_readdressed(identity, outermost=outermost)
        self._selecting[identity] ^= changed
        for selection in changed:
            selection.members ^= {identity}
        return changed

    def find_readdressed(self, identity: Identity, *, outermost: bool = True) -> Set[Selection]:
        """Return what :meth:`readdress` would."""
        peer, selecting = self._peers[identity], self._selecting[identity]
        asked = self._of_blocks if outermost else self._with_exceptions
        return {each for each in asked if selects(each.selector, peer) is not (each in selecting)}

    def remove(self, identity: Identity) -> None:
        """Forget an identity; unknown ones are no error."""
        peer = self._peers.pop(identity, None)
        if peer is None:
            return
        self.others.discard(identity)
        for selection in self._selecting.pop(identity):
            selection.members.discard(identity)
        for label in _filed_under(peer.labels):
            _discard(self._by_label, label, identity)


def _discard(index: dict[Anchor, set[T]], anchor: Anchor, item: T) -> None:
    index[anchor].discard(item)
    if not index[anchor]:
        del index[anchor]


def _filed_under(view: LabelView) -> list[Anchor]:
    return [anchor for (source, key), value in view.items() for anchor in ((source, key), (source, key, value))]
