"""Builds the label sets of CIDR and node identities, as Cilium does.

An external prefix has its CIDR label and the world label of its address family. A node has its own
labels and one that marks it as a node.
"""

from functools import lru_cache
from ipaddress import ip_network

from cilia.contracts.identities import Reserved
from cilia.contracts.labels import Labels, canonical, node
from cilia.contracts.tables import Node
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import CIDR, parse_prefix
from services.identity.errors import BadField


@lru_cache(maxsize=65_536)
def prefix_labels(prefix: str) -> str:
    """Return the canonical labels of a prefix such as ``10.0.0.0/8``.

    Raises:
        BadField: The prefix is malformed, has host bits set, or is a /0, which is ``world``.
    """
    try:
        network = ip_network(prefix)
    except ValueError as error:
        raise BadField("prefixes", prefix, str(error)) from error
    if not network.prefixlen:
        raise BadField(
            "prefixes", prefix, "a /0 prefix cannot get its own identity, because it uses the reserved identity 'world'"
        )
    return canonical(labels_of_prefix(network))


@lru_cache(maxsize=65_536)
def node_labels(texts: tuple[str, ...]) -> str:
    """Return the canonical form of node labels such as ``zone=a``; empty if there are none.

    Raises:
        BadLabel: A label is malformed, or a key has two values.
    """
    return canonical(node(texts))


def has_reserved(labels: str, reserved: Reserved) -> bool:
    """Return True if canonical labels include the label of a reserved identity."""
    return f";{reserved.label}=;" in f";{labels}"


def is_remote_node_labels(labels: str) -> bool:
    """Return True if canonical labels are those of another node."""
    return has_reserved(labels, Reserved.REMOTE_NODE)


def node_prefixes(row: Node) -> tuple[str, ...]:
    """Return a node's own addresses as prefixes."""
    return tuple(str(ip_network(address)) for address in (row.ipv4, row.ipv6, *row.gateways) if address)


def prefix_of(labels: Labels) -> str:
    """Return the prefix of the first CIDR label, or an empty string if there is none."""
    return next((str(parse_prefix(label.key)) for label in labels if label.source == CIDR), "")
