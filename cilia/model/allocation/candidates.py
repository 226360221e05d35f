"""The nodes whose own addresses can be the LoadBalancer addresses of Services. No I/O."""

from collections.abc import Callable, Container
from ipaddress import ip_address
from typing import Final, NamedTuple

from cilia.contracts.announcements import selects
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.tables import Node
from cilia.model.allocation.index import assign
from cilia.model.balancing.addresses import describe_special

EXCLUDE_LABEL: Final = "node.kubernetes.io/exclude-from-external-load-balancers"


class Candidate(NamedTuple):
    """What node IPAM needs to know about a node."""

    labels: dict[str, str] | None
    """None while the labels of the Kubernetes Node are unknown."""
    internal: tuple[str, ...]
    external: tuple[str, ...] = ()
    is_departing: bool = False

    def is_selected(self, selector: str) -> bool:
        """Return True if a Service with this node selector may use the node."""
        labels = self.labels
        return labels is not None and not (self.is_departing or EXCLUDE_LABEL in labels) and selects(selector, labels)


class Candidates:
    """All nodes, by name.

    Attributes:
        find_serving: Returns the nodes that have a ready backend of a Service.
        version: Grows with each change that may affect the addresses of a Service.
    """

    def __init__(self, find_serving: Callable[[str], Container[str]] = lambda _: ()) -> None:
        self.find_serving, self.version = find_serving, 0
        self.nodes: dict[str, Candidate] = {}
        self._rows: dict[str, Node] = {}
        self._labels: dict[str, NodeLabels] = {}
        self._selected: dict[str, dict[str, Candidate]] = {}

    def set_node(self, name: str, node: Node | None) -> None:
        """Record a changed node."""
        assign(self._rows, name, node)
        self._update(name)

    def set_labels(self, name: str, labels: NodeLabels | None) -> None:
        """Record a changed Kubernetes Node."""
        assign(self._labels, name, labels)
        self._update(name)

    def select(self, selector: str) -> dict[str, Candidate]:
        """Return the nodes that a Service with this node selector may use, sorted by name."""
        if selector not in self._selected:
            nodes = ((name, self.nodes[name]) for name in sorted(self.nodes))
            self._selected[selector] = {name: node for name, node in nodes if node.is_selected(selector)}
        return self._selected[selector]

    def _update(self, name: str) -> None:
        new, stored = None, self._labels.get(name)
        if row := self._rows.get(name):
            new = Candidate(selectable_labels(row, stored), tuple(filter(None, (row.ipv4, row.ipv6))))
            if stored and row.in_kubernetes:
                external = tuple(filter(None, map(_read_address, stored.external_ips)))
                new = new._replace(external=external, is_departing=stored.is_departing)
        if new != self.nodes.get(name):
            assign(self.nodes, name, new)
            self._selected.clear()
            self.version += 1


def _read_address(text: str) -> str:
    """Return the canonical text of an address that a Service can use, or an empty string."""
    try:
        address = ip_address(ip_address(text).packed)  # without a zone
    except ValueError:
        return ""
    return "" if describe_special(address, address) else str(address)
