"""Finds the node and zone of each Service backend, and the node that health-checks it.

When a node changes, this module also reports which backends must be recomputed.
"""

from bisect import bisect_left, insort
from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.services import ZONE_LABEL
from cilia.contracts.tables import Node
from cilia.model.allocation.index import Index, assign
from cilia.runtime.net.spans import Span, ip_to_int

HASHES: Final = 1 << 56
RING: Final = Span(HASHES, 2 * HASHES - 1)
"""The consistent-hash ring. It lies between IPv4 and IPv6 addresses, followed by node names."""
TOKENS: Final = 16
"""Number of positions that each node has on the ring."""


def ring_point(text: str) -> int:
    """Hash a string to a position on the ring."""
    return RING.first + int.from_bytes(blake2b(text.encode(), digest_size=7).digest())


def node_point(node: str) -> int:
    """Return the point of a node's name."""
    return ring_point(node) + HASHES


class NodeLocation(NamedTuple):
    """A node's zone, and its addresses and blocks."""

    zone: str
    spans: dict[Span, bool]
    """True for a self-reported device address. Registered addresses and blocks take precedence."""
    accepts_gateways: bool = False
    """The node has Envoy, and accepts new pods."""
    is_leaving: bool = False
    """The node is drained or cordoned, so its announcements move to other nodes."""

    @classmethod
    def read(cls, value: bytes) -> "NodeLocation":
        """Read a node's row."""
        node = msgspec.json.decode(value, type=Node)
        labels = dict(label.partition("=")[::2] for label in node.labels)
        networks = dict.fromkeys(node.addresses, True) | dict.fromkeys((node.ipv4, node.ipv6, *node.pod_cidrs), False)
        spans = {Span.of(each): is_reported for each, is_reported in networks.items() if each}
        # On a Kubernetes node, no container would run the replica.
        accepts_gateways = node.has_envoy and not (node.draining or node.is_absent or node.in_kubernetes)
        return cls(labels.get(ZONE_LABEL, ""), spans, accepts_gateways, node.draining or node.is_cordoned)


class Topology:
    """Nodes, and which of them are stale.

    A backend depends on three values: its address, the hash of its node's name, and its position on
    the hash ring that assigns health checks to nodes. All three are mapped into one integer space,
    so that the backends affected by a node change can be described as ranges of integers.
    """

    def __init__(self) -> None:
        self.sites: dict[str, NodeLocation] = {}
        self.stale: set[str] = set()
        self._owners = Index[tuple[int, int], str, bool]()
        self._masks: list[int] = []
        self._ring: list[tuple[int, str]] = []

    def update(self, node: str, site: NodeLocation | None, *, is_stale: bool) -> list[Span]:
        """Store or delete (None) a node; return the spans whose backends are affected."""
        before, was_live = self._node_span_states(node), self.is_live(node)
        for span in self.sites[node].spans if node in self.sites else ():
            self._owners.set(span, node, None)
        for span, is_reported in site.spans.items() if site else ():
            self._owners.set(span, node, is_reported)
            if span.last - span.first not in self._masks:
                insort(self._masks, span.last - span.first)
        assign(self.sites, node, site)
        (self.stale.add if is_stale else self.stale.discard)(node)
        arcs = self._update_ring(node) if was_live != self.is_live(node) else []
        return [*{span for span, *_ in before ^ self._node_span_states(node)}, *arcs]

    def is_live(self, node: str) -> bool:
        """Return True if a node is registered and not stale."""
        return node in self.sites and node not in self.stale

    def is_leaving(self, node: str) -> bool:
        """Return True if a node is drained or cordoned."""
        return node in self.sites and self.sites[node].is_leaving

    def zone_of(self, node: str) -> str:
        """Return a node's zone; empty: it has none."""
        return self.sites[node].zone if node in self.sites else ""

    def node_at(self, address: str) -> str:
        """Return the node that owns an address or its block, or an empty string."""
        number = ip_to_int(address)
        for mask in self._masks:
            if owners := self._owners[number & ~mask, number | mask]:
                return min((is_reported, node) for node, is_reported in owners.items())[1]
        return ""

    def checker_of(self, node: str, address: str) -> str:
        """Return a backend's own node if that is live, or else the next on the ring."""
        if self.is_live(node) or not self._ring:
            return node
        return self._ring[bisect_left(self._ring, (ring_point(address), "")) % len(self._ring)][1]

    def _node_span_states(self, node: str) -> set[tuple[Span, bool, str, bool, bool]]:
        site, point = self.sites.get(node), node_point(node)
        spans = {Span(point, point): False, **site.spans} if site else {}
        return {(*each, self.zone_of(node), self.is_live(node), self.is_leaving(node)) for each in spans.items()}

    def _update_ring(self, node: str) -> list[Span]:
        """Add a node to the ring or remove it; return the arcs whose checker changes."""
        ring, arcs = self._ring, []
        for point in (ring_point(f"{node}/{token}") for token in range(TOKENS)):
            at = bisect_left(ring, (point, node))
            start = ring[at - 1][0] if ring else point
            arcs += [Span(start, point)] if at else [Span(RING.first, point), Span(start, RING.last)]
            if self.is_live(node):
                ring.insert(at, (point, node))
            else:
                del ring[at]
        return arcs
