"""Remembers when each partition (*shard*) of a published table last changed. No I/O.

The sequence number of that change is the shard's *head*. Heads are kept longer than the log of
recent changes. Otherwise, a transaction that overflows the log would force all subscribers to
resynchronise.
"""

from collections.abc import Iterator
from itertools import takewhile
from typing import Final

HEADS_LIMIT: Final = 131_072
"""Maximum number of tracked shards. Each takes about 100 bytes."""


class Heads:
    """The sequence of the latest change of each shard that has changed after ``start``."""

    def __init__(self, limit: int = HEADS_LIMIT) -> None:
        self._limit = limit
        self._heads: dict[str, int] = {}  # by sequence, the newest last
        self.start = 0

    def reset(self, start: int) -> None:
        """Discard all heads, and track changes after ``start``."""
        self._heads.clear()
        self.start = start

    def move(self, shard: str, sequence: int) -> int:
        """Record a change. Return the shard's previous head, or ``start`` if it had none."""
        before = self._heads.pop(shard, self.start)
        self._heads[shard] = sequence
        if len(self._heads) > self._limit:
            self.start = self._heads.pop(next(iter(self._heads)))
        return before

    def of(self, shard: str) -> int:
        """Return the sequence from which on a shard is known to be unchanged."""
        return self._heads.get(shard, self.start)

    def changed(self, shard: str, since: int) -> bool:
        """Return True if a shard may have changed after ``since``."""
        return since < self.start or self._heads.get(shard, 0) > since

    def since(self, since: int) -> Iterator[tuple[str, int]]:
        """Yield each shard that changed after ``since`` with its head, newest first.

        ``since`` must be at least ``start``.
        """
        return takewhile(lambda each: each[1] > since, reversed(self._heads.items()))
