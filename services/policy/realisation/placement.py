"""Counts the endpoints that a policy change affects on each node. No I/O."""

from collections import Counter
from collections.abc import Callable, Mapping, Set
from itertools import filterfalse
from typing import Protocol

from cilia.contracts.ids import Identity, NodeName
from cilia.runtime.concurrency.time_slice import Steps


class IdentityPlacement(Protocol):
    """An index of the nodes on which each identity has endpoints."""

    @property
    def counts(self) -> Mapping[Identity, Mapping[NodeName, int]]:
        """Numbers of endpoints by subject identity and node."""
        ...

    def endpoints_on(self, node: NodeName) -> int:
        """Return the number of a node's endpoints."""
        ...

    def first_on(self, node: NodeName, identities: Set[Identity]) -> Identity | None:
        """Return one of some identities that has an endpoint on a node, if there is any."""
        ...

    def nodes_with(self, identities: Set[Identity]) -> Steps[set[NodeName]]:
        """Return the nodes that have an endpoint of one of some identities."""
        ...

    def on(self, node: NodeName) -> Set[Identity]:
        """Return the identities that have endpoints on a node."""
        ...


def endpoint_counter(places: IdentityPlacement, subjects: Set[Identity]) -> Steps[Callable[[NodeName], int]]:
    """Return a function that counts a node's endpoints of some subjects.

    It visits either the subjects or all other identities, whichever are fewer, so a policy for all
    pods visits no endpoint. Endpoints that come or go meanwhile may be miscounted.
    """
    counts, found = places.counts, Counter[NodeName]()
    are_most = 2 * len(subjects) > len(counts)
    for identity in tuple(filterfalse(subjects.__contains__, counts) if are_most else subjects):
        found.update(counts.get(identity, {}))
        yield
    return (lambda node: max(0, places.endpoints_on(node) - found[node])) if are_most else found.__getitem__
