"""Determines which mesh cluster an identity belongs to, and which clusters a selector covers.

A remote identity carries its cluster's label. Local identities are stored without that label, but
are matched as if they had it. A remote cluster controls its pods' other labels, but cannot make a
pod match as a node, a prefix or a pod of another cluster.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from cilia.contracts.labels import CLUSTER, NAMED_PORT, NODE, Label, Labels
from cilia.contracts.node_addresses import NODE_CIDR
from cilia.contracts.protocols import TRANSPORTS
from cilia.policy.engine.rules import ANY_SOURCE, CIDR, CIDR_GROUP, RESERVED, Clusters, Requirement, Selector

_OF_NO_POD: Final = (RESERVED, CIDR, CIDR_GROUP, NODE, NODE_CIDR)
"""Sources of labels that no pod bears."""


class Home(NamedTuple):
    """Our cluster's name, and the clusters that a selector means if it names none."""

    name: str = ""
    peers: Clusters = Clusters.LOCAL

    @property
    def needed_name(self) -> str:
        """Our name if a selector has to give it so as to mean our pods alone; else empty."""
        return self.name if self.peers is Clusters.ALL else ""

    def remote_of(self, labels: Labels) -> str:
        """Return the remote cluster whose label is among some; empty: they are ours."""
        named = (value for source, key, value in labels if key == CLUSTER and source == "k8s")
        return max((name for name in named if name != self.name), default="")


NAMELESS: Final = Home()


def cluster_label(name: str) -> Label:
    """Return the label of a cluster's pods."""
    return Label("k8s", CLUSTER, name)


def of_cluster(labels: Labels, name: str) -> Labels:
    """Return the labels that a pod of a remote cluster can have of some, and that cluster's."""
    believed = (label for label in labels if label.source not in _OF_NO_POD and label.key != CLUSTER)
    return frozenset((*believed, cluster_label(name)))


def asks_cluster(requirement: Requirement) -> bool:
    """Tell whether a requirement is about the cluster."""
    return requirement.key == CLUSTER and requirement.source in ("k8s", ANY_SOURCE)


def clusters_of(selector: Selector) -> Clusters | None:
    """Return the clusters among whose pods a selector selects; None: it leaves that to the default.

    Addresses mean no pods but ours, as in Cilium: else each ``0.0.0.0/0`` would have every node
    know every pod of the mesh.
    """
    if selector.is_by_address:
        return Clusters.LOCAL
    return Clusters.ALL if any(map(asks_cluster, selector.requirements)) else selector.clusters


def ports_named_by(labels: Labels) -> Iterator[tuple[str, int, int]]:
    """Yield name, IP protocol and number of the ports that an identity's labels tell of."""
    for source, key, _ in labels:
        match key.rsplit("/", 2) if source == NAMED_PORT else ():
            case [name, protocol, port] if protocol in TRANSPORTS and _is_port(port):
                yield name, TRANSPORTS[protocol], int(port)
            case _:
                pass


def _is_port(text: str) -> bool:
    return text.isdecimal() and len(text) <= 5 and 0 < int(text) < 1 << 16
