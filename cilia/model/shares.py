"""Divides a cluster-wide limit between namespaces. No I/O.

A namespace gets more only while it has less than eight times what is free. It can therefore take
most of a limit, but leaves room for the others, and nothing that it has is ever taken away.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

_FACTOR: Final = 8


class Shares:
    """The use of one limit.

    Args:
        owners: For each item in use, the key of the object that it counts against.
    """

    def __init__(self, limit: int, owners: Iterable[str]) -> None:
        self._used = Counter(map(_namespace_of, owners))
        self._free = limit - self._used.total()

    def take(self, owner: str) -> bool:
        """Count another item against an object's namespace. Return False if it may have no more."""
        namespace = _namespace_of(owner)
        if self._used[namespace] >= _FACTOR * self._free:
            return False
        self._used[namespace] += 1
        self._free -= 1
        return True


def has_room(limit: int, stored: Collection[str], created: Collection[str]) -> bool:
    """Return True if objects with some keys may be created. Far below the limit, it counts none."""
    count = len(stored) + len(created)
    return not created or count <= _FACTOR * (limit - count) or all(map(Shares(limit, stored).take, created))


def _namespace_of(key: str) -> str:
    return key.split("/")[1]
