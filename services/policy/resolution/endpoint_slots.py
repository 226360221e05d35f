"""A compact replacement for a dictionary keyed by one node's endpoint IDs.

It takes 16 bytes per endpoint. A dictionary needs up to 120 once pods have come and gone.
"""

from array import array
from bisect import bisect_left
from typing import Final, Generic, TypeVar

from cilia.contracts.ids import EndpointId

V = TypeVar("V")

MAX_ID: Final = (1 << 64) - 1


class EndpointSlots(Generic[V]):
    """Values in the order of their endpoint IDs, which must be 0 to MAX_ID."""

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
