"""Buffers the table updates that a subscriber receives from NATS until it can process them.

A table is a set of records, such as all endpoints, and is divided into partitions (*shards*). One
task reads the buffer. While that task is busy, updates to the same shard are merged, so the buffer
cannot grow larger than the table.

One transaction can change several shards, and the task should see those changes together. The
buffer therefore holds them until the publisher's next heartbeat confirms that all were sent, or
until a timeout expires.
"""

from collections.abc import Iterable
from typing import Generic, TypeVar

from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change

K = TypeVar("K")
V = TypeVar("V")


class PendingChanges(Generic[K, V]):
    """The changes that the reader has not consumed yet, by shard.

    Args:
        assembly_seconds: Maximum time to wait for a transaction's other shards; 0 disables waiting.
    """

    def __init__(self, assembly_seconds: float, counters: SubscriberCounters) -> None:
        self._assembly_seconds = assembly_seconds
        self._counters = counters
        self._pending: dict[str, Change[K, V]] = {}
        self._some = Wakeup()
        self._beacon = 0  # sequence of the newest beacon
        self._assembling_to = 0
        self._assembled = Broadcast()

    def __contains__(self, shard: str) -> bool:
        return shard in self._pending

    @property
    def count(self) -> int:
        """Number of shards with a pending change."""
        return len(self._pending)

    def put(self, changes: Iterable[Change[K, V]]) -> None:
        """Add changes, in the order in which they happened."""
        for change in changes:
            pending = self._pending.get(change.shard)
            self._pending[change.shard] = pending.then(change) if pending is not None else change
            self._counters.changes += 1
            self._some.set()

    def expect_others(self, sequence: int) -> None:
        """Record that other shards also change at ``sequence``, and that a beacon will follow."""
        if sequence > self._beacon:
            self._assembling_to = sequence

    def reach(self, sequence: int) -> None:
        """Record a beacon, which confirms that all deltas up to ``sequence`` were sent."""
        self._beacon = sequence
        if sequence >= self._assembling_to:
            self._assembling_to = 0
            self._assembled.notify()

    async def take(self) -> list[Change[K, V]]:
        """Wait for changes, and then remove and return all of them, one per shard."""
        while True:
            await self._some.wait()
            await self._assemble()
            if changes := self.take_now():
                return changes

    def take_now(self) -> list[Change[K, V]]:
        """Remove and return the pending changes without waiting."""
        changes, self._pending = self._pending, {}
        return list(changes.values())

    def take_one(self, shard: str) -> Change[K, V] | None:
        """Remove and return a shard's pending change, ahead of the others."""
        return self._pending.pop(shard, None)

    async def _assemble(self) -> None:
        if not (self._assembly_seconds and self._assembling_to):
            return
        if not await finishes_within(
            self._assembly_seconds, self._assembled.wait_until(lambda: not self._assembling_to)
        ):
            self._counters.assembly_timeouts += 1
            self._assembling_to = 0
