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
from cilia.model.policy.engine.rules import ANY_SOURCE, CIDR, CIDR_GROUP, RESERVED, Clusters, Requirement, Selector

_NON_POD_SOURCES: Final = (RESERVED, CIDR, CIDR_GROUP, NODE, NODE_CIDR)
"""Label sources that a pod cannot have."""


class LocalScope(NamedTuple):
    """The local cluster's name, and the clusters that a selector covers by default."""

    name: str = ""
    peers: Clusters = Clusters.LOCAL

    @property
    def needed_name(self) -> str:
        """The cluster name that a selector needs to match only local pods; empty if it needs
        none.
        """
        return self.name if self.peers is Clusters.ALL else ""

    def remote_of(self, labels: Labels) -> str:
        """Return the remote cluster that the labels name, or an empty string for local labels."""
        named = (value for source, key, value in labels if key == CLUSTER and source == "k8s")
        return max((name for name in named if name != self.name), default="")


UNNAMED: Final = LocalScope()


def cluster_label(name: str) -> Label:
    """Return the label of a cluster's pods."""
    return Label("k8s", CLUSTER, name)


def remote_labels(labels: Labels, name: str) -> Labels:
    """Drop the labels that a remote cluster's pod cannot have, and add that cluster's label."""
    trusted = (label for label in labels if label.source not in _NON_POD_SOURCES and label.key != CLUSTER)
    return frozenset((*trusted, cluster_label(name)))


def tests_cluster(requirement: Requirement) -> bool:
    """Return True if a requirement tests the cluster label."""
    return requirement.key == CLUSTER and requirement.source in ("k8s", ANY_SOURCE)


def clusters_of(selector: Selector) -> Clusters | None:
    """Return the clusters in which a selector matches pods, or None if the default applies.

    As in Cilium, a selector by address matches no pods of remote clusters. Otherwise each
    ``0.0.0.0/0`` would make every node subscribe to every pod of the mesh.
    """
    if selector.is_by_address:
        return Clusters.LOCAL
    return Clusters.ALL if any(map(tests_cluster, selector.requirements)) else selector.clusters


def ports_named_by(labels: Labels) -> Iterator[tuple[str, int, int]]:
    """Yield the name, IP protocol and number of each named port in an identity's labels."""
    for source, key, _ in labels:
        match key.rsplit("/", 2) if source == NAMED_PORT else ():
            case [name, protocol, port] if protocol in TRANSPORTS and _is_port(port):
                yield name, TRANSPORTS[protocol], int(port)
            case _:
                pass


def _is_port(text: str) -> bool:
    return text.isdecimal() and len(text) <= 5 and 0 < int(text) < 1 << 16
