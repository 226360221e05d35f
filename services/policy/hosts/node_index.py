"""Indexes nodes by their labels, because each node may have a host policy of its own. No I/O."""

from collections.abc import Iterable, Set

from cilia.contracts.ids import NodeName
from cilia.model.policy.engine.hosts import NODE_SOURCES, node_view
from cilia.model.policy.engine.rules import Operator, Requirement, Selector


class NodeIndex:
    """The nodes whose labels are known."""

    def __init__(self) -> None:
        self.labels: dict[NodeName, dict[str, str]] = {}
        self._having: dict[tuple[str, ...], set[NodeName]] = {}

    def put(self, node: NodeName, labels: dict[str, str] | None) -> None:
        """Replace a node's labels, or remove the node."""
        for anchor in _anchors_of(self.labels.pop(node, {})):
            self._having[anchor].remove(node)
            if not self._having[anchor]:
                del self._having[anchor]
        if labels is not None:
            self.labels[node] = labels
            for anchor in _anchors_of(labels):
                self._having.setdefault(anchor, set()).add(node)

    def select(self, selector: Selector, among: Set[NodeName] | None = None) -> set[NodeName]:
        """Return the nodes that a ``nodeSelector`` selects."""
        needed: list[Set[NodeName]] = [self.labels.keys()] if among is None else [self.labels.keys(), among]
        excluded: list[Set[NodeName]] = []
        for each in selector.requirements:
            if each.source in NODE_SOURCES:
                (needed if each.operator in (Operator.IN, Operator.EXISTS) else excluded).append(self._find(each))
            elif not each.admits(node_view({})):
                return set()
        needed.sort(key=len)
        found = set(needed[0])
        for nodes in needed:
            found = set(filter(nodes.__contains__, found))
        for nodes in excluded:
            found = found - nodes
        return found

    def _find(self, item: Requirement) -> Set[NodeName]:
        anchors: list[tuple[str, ...]] = [(item.key, value) for value in item.values]
        first, *others = (self._having.get(each, set()) for each in anchors or [(item.key,)])
        return first.union(*others) if others else first


def _anchors_of(labels: dict[str, str]) -> Iterable[tuple[str, ...]]:
    return *labels.items(), *((key,) for key in labels)
