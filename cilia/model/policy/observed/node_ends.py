"""Gives the nodes of recorded flows the labels that they would have under other policies.

The record has neither the name nor the address of a node, only the labels that the policies of that
time needed. A flow is therefore evaluated for every node address that fits those labels.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from msgspec import structs

from cilia.contracts.flows import RecordedPeer
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import NODE, Labels, parse_labels
from cilia.contracts.node_addresses import NODE_CIDR, OTHER_VALUE, UNDERLAY
from cilia.contracts.node_labels import selectable_labels
from cilia.contracts.tables import Node
from cilia.model.policy.engine.node_criteria import API_SERVER, HOST_LABEL, REMOTE_NODE, NodeCriteria, criteria_of
from cilia.model.policy.engine.rules import CIDR, Policy, Prefix, parse_prefix
from cilia.model.policy.observed.flows import ObservedFlow

_ENTITIES: Final = frozenset((Reserved.HOST.label, Reserved.REMOTE_NODE.label))


class ClusterNodes(NamedTuple):
    """A cluster's nodes, the prefixes of its API servers, and its ``policy_cidr_match_mode``."""

    rows: Sequence[Node] = ()
    api_servers: frozenset[str] = frozenset()
    cidrs_match_nodes: bool = False


def is_node(peer: RecordedPeer) -> bool:
    """Return True if a flow's source or destination is a node that the record does not name."""
    return not peer.node and not _ENTITIES.isdisjoint(peer.labels)


class NodeEnds:
    """Labels nodes as the identity component would for some policies."""

    def __init__(self, nodes: ClusterNodes, policies: Iterable[Policy]) -> None:
        self._nodes = nodes
        self._criteria = NodeCriteria(cidrs_match_nodes=nodes.cidrs_match_nodes)
        self._criteria.put("policies", (each for policy in policies for each in criteria_of(policy)))
        self._known: dict[tuple[tuple[str, ...], bool], dict[tuple[str, ...], str]] = {}

    def variants(self, flow: ObservedFlow) -> dict[str, ObservedFlow]:
        """Return a flow once for each set of labels that its node can have, by an example node."""
        is_source = is_node(flow.source)
        peer = flow.source if is_source else flow.destination
        if not is_node(peer):
            return {}
        is_to_pod = is_source and not flow.destination.node
        if (key := (peer.labels, is_to_pod)) not in self._known:
            self._known[key] = dict(self._relabel(parse_labels(peer.labels), is_to_pod=is_to_pod))
        peers = {example: structs.replace(peer, labels=labels) for labels, example in self._known[key].items()}
        return {
            example: replace(flow, source=each) if is_source else replace(flow, destination=each)
            for example, each in peers.items()
        }

    def _relabel(self, recorded: Labels, *, is_to_pod: bool) -> Iterator[tuple[tuple[str, ...], str]]:
        is_host, is_server = HOST_LABEL in recorded, API_SERVER in recorded
        seen = {each.key: each.value for each in recorded if each.source == NODE}
        for node in self._nodes.rows:
            labels = selectable_labels(node, None) or seen | dict(each.partition("=")[::2] for each in node.labels)
            if any(key not in labels or value not in (OTHER_VALUE, labels[key]) for key, value in seen.items()):
                continue
            if is_server and f"{node.ipv4}/32" not in self._nodes.api_servers:
                continue
            selected = self._criteria.selected_labels(labels)
            uses_gateway = is_host or not (node.routing == "native" or node.keeps_pod_addresses)
            for address, underlay in _addresses(node, uses_gateway=is_to_pod and uses_gateway):
                if _fits(recorded, address, underlay):
                    remote, host = self._criteria.labels_of(
                        address, selected, is_api_server=is_server, underlay=underlay
                    )
                    found = host | {HOST_LABEL} if is_host else remote | {REMOTE_NODE}
                    yield tuple(sorted(map(str, found))), f"{node.name} ({underlay.network_address})"


def _addresses(node: Node, *, uses_gateway: bool) -> Iterator[tuple[Prefix, Prefix]]:
    """Yield a node's address in its flows with pods, and its underlay address, for each family."""
    for gateway in node.gateways:
        underlay = (node.ipv6 if ":" in gateway else node.ipv4) or gateway
        yield parse_prefix(gateway if uses_gateway else underlay), parse_prefix(underlay)


def _fits(recorded: Labels, address: Prefix, underlay: Prefix) -> bool:
    return all(
        (underlay if each.source.startswith(UNDERLAY) else address).network_address in parse_prefix(each.key)
        for each in recorded
        if each.source.removeprefix(UNDERLAY) in (CIDR, NODE_CIDR)
    )
