"""A map keyed by IP prefix, with searches for enclosing and enclosed prefixes. No I/O."""

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterator
from typing import Generic, TypeVar

from services.agent.base.address import HOST_BITS, Prefix

V = TypeVar("V")


class PrefixMap(Generic[V]):
    """A prefix map. ``around`` costs one lookup per prefix length; ``within`` is a binary
    search.
    """

    def __init__(self) -> None:
        self._values: dict[Prefix, V] = {}
        self._sorted: list[Prefix] = []
        self._lengths = Counter[int]()

    def __len__(self) -> int:
        return len(self._values)

    def get(self, prefix: Prefix) -> V | None:
        """Return the value of exactly this prefix."""
        return self._values.get(prefix)

    def put(self, prefix: Prefix, value: V | None) -> None:
        """Give a prefix a value; None removes it."""
        if value is not None:
            if prefix not in self._values:
                insort(self._sorted, prefix)
                self._lengths[prefix.length] += 1
            self._values[prefix] = value
        elif self._values.pop(prefix, None) is not None:
            del self._sorted[bisect_left(self._sorted, prefix)]
            self._lengths -= Counter((prefix.length,))

    def around(self, inner: Prefix) -> V | None:
        """Return the value of the longest prefix that contains or equals ``inner``."""
        return next(self.all_matches(inner), None)

    def all_matches(self, inner: Prefix) -> Iterator[V]:
        """Yield the values of all prefixes that contain or equal ``inner``, longest first."""
        for length in sorted(self._lengths, reverse=True):
            behind = HOST_BITS - length
            found = self._values.get(Prefix(inner.address >> behind << behind, length))
            if found is not None and length <= inner.length:
                yield found

    def within(self, outer: Prefix) -> list[Prefix]:
        """Return the prefixes that lie inside ``outer`` or equal it."""
        if not self._sorted:
            return []
        last = Prefix(outer.address + (1 << HOST_BITS - outer.length) - 1)
        return self._sorted[bisect_left(self._sorted, outer) : bisect_right(self._sorted, last)]
