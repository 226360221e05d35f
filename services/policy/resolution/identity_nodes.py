"""Tracks which nodes have endpoints of each identity. No I/O."""

import sys
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Mapping, Set
from typing import Final, Generic, TypeVar

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from cilia.runtime.concurrency.time_slice import Steps

V = TypeVar("V")

MAX_ID: Final = (1 << 64) - 1


class IdentityNodes:
    """Numbers of endpoints by identity and node. Cilium's pods do not count: no agent has them."""

    def __init__(self) -> None:
        self._shared: dict[Identity, Identity] = {}
        """One integer object for all endpoints of an identity."""
        self._counts: dict[Identity, dict[NodeName, int]] = {}
        self._weights: dict[Identity, int] = {}
        self._totals = defaultdict[NodeName, int](int)
        self._on: defaultdict[NodeName, EndpointSlots[Identity]] = defaultdict(EndpointSlots)

    @property
    def counts(self) -> Mapping[Identity, Mapping[NodeName, int]]:
        """Identity -> node -> how many endpoints."""
        return self._counts

    @property
    def nodes(self) -> Set[NodeName]:
        """Nodes that have endpoints."""
        return self._on.keys()

    def on(self, node: NodeName) -> Set[Identity]:
        """Return the identities that have endpoints on a node."""
        slots = self._on.get(node)
        return frozenset(slots.values if slots else ())

    def endpoints_on(self, node: NodeName) -> int:
        """Return the number of a node's endpoints."""
        slots = self._on.get(node)
        return len(slots.values) if slots else 0

    def first_on(self, node: NodeName, identities: Set[Identity]) -> Identity | None:
        """Return one of some identities that has an endpoint on a node, if there is any."""
        slots = self._on.get(node)
        return next(filter(identities.__contains__, slots.values), None) if slots else None

    def nodes_with(self, identities: Set[Identity]) -> Steps[set[NodeName]]:
        """Return the nodes that have an endpoint of one of some identities."""
        found = set[NodeName]()
        if len(identities) > len(self._on):
            for node in tuple(self._on):
                if self.first_on(node, identities) is not None:
                    found.add(node)
                yield
        else:
            for identity in tuple(identities):
                found.update(self._counts.get(identity, ()))
                yield
        return found

    def sum_weights_by_node(self, weights: Mapping[Identity, int]) -> Mapping[NodeName, int]:
        """Set the weights of some identities, and return the sum over each node's identities.

        The sums are kept between calls, so only changed weights cost anything.
        """
        for identity, weight in weights.items():
            if growth := weight - self._weights.get(identity, 0):
                self._weights[identity] = weight
                for node in self._counts[identity]:
                    self._totals[node] += growth
        return self._totals

    def replace(self, other: "IdentityNodes") -> None:
        """Take over the contents of another index. Views of the old contents stay valid."""
        self._shared, self._counts, self._on = other._shared, other._counts, other._on
        self._weights, self._totals = other._weights, other._totals

    def apply_event(self, event: EndpointEvent) -> bool:
        """Apply an endpoint's change. Return True if its node has no endpoints left."""
        node, identity = NodeName(sys.intern(event.key.node)), None
        if event.row is not None and not event.row.is_on_cilium:
            identity = self._shared.setdefault(event.row.identity, event.row.identity)
            nodes = self._counts.setdefault(identity, {})
            if node not in nodes:
                self._totals[node] += self._weights.get(identity, 0)
            nodes[node] = nodes.get(node, 0) + 1
        slots = self._on[node]
        before = slots.exchange(event.key.id, identity)
        if before is not None:
            self._remove_endpoint(before, node)
        if not slots.values:
            del self._on[node]
            self._totals.pop(node, None)
        return not slots.values

    def _remove_endpoint(self, identity: Identity, node: NodeName) -> None:
        nodes = self._counts[identity]
        nodes[node] -= 1
        if not nodes[node]:
            del nodes[node]
            self._totals[node] -= self._weights.get(identity, 0)
        if not nodes:
            del self._counts[identity], self._shared[identity]
            self._weights.pop(identity, None)


class EndpointSlots(Generic[V]):
    """Values in the order of their endpoint IDs, which must be 0 to MAX_ID.

    It takes 16 bytes per endpoint. A dictionary needs up to 120 once pods have come and gone.
    """

    def __init__(self) -> None:
        self._ids = array("Q")
        self.values: list[V] = []

    def exchange(self, endpoint: EndpointId, value: V | None) -> V | None:
        """Store an endpoint's value, or remove it (None), and return the previous value."""
        ids, before = self._ids, None
        place = bisect_left(ids, endpoint)
        if place < len(ids) and ids[place] == endpoint:
            del ids[place]
            before = self.values.pop(place)
        if value is not None:
            ids.insert(place, endpoint)
            self.values.insert(place, value)
        return before
