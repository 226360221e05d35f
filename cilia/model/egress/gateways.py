"""Finds the nodes of an egress gateway policy's groups."""

from collections.abc import Callable, Iterable, Sequence
from heapq import nsmallest

from msgspec.structs import replace

from cilia.contracts.announcements import selects
from cilia.contracts.egress import MAX_GROUP_NODES, EgressPolicy, GatewayNode
from cilia.contracts.tables import Node


def choose_nodes(matching: Iterable[Node]) -> tuple[GatewayNode, ...]:
    """Return a group's nodes: the first by their names in Kubernetes, as in Cilium."""
    first = nsmallest(MAX_GROUP_NODES, matching, key=lambda node: node.in_kubernetes or node.name)
    return tuple(GatewayNode(node.name, node.ipv4, node.draining or node.is_cordoned) for node in first)


def with_nodes(policy: EgressPolicy, nodes_of: Callable[[str], tuple[GatewayNode, ...]]) -> EgressPolicy:
    """Return a parsed policy with the nodes that ``nodes_of`` gives for each node selector."""
    return replace(policy, groups=tuple(replace(each, nodes=nodes_of(each.node_selector)) for each in policy.groups))


def resolve_policy(policy: EgressPolicy, nodes: Sequence[tuple[Node, dict[str, str]]]) -> EgressPolicy:
    """Return the row of a parsed policy, given all nodes and their labels."""
    return with_nodes(policy, lambda text: choose_nodes(node for node, labels in nodes if selects(text, labels)))
