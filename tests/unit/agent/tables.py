"""A table mirror that tests fill directly, instead of through a NATS subscription."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Generic, TypeVar, cast

from cilia.contracts.ids import history_of
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.concurrency.notify import Broadcast
from cilia.table.shard import Change
from cilia.table.subscriber import TableSubscriber

K = TypeVar("K")
V = TypeVar("V")


class MirroredTable(Generic[K, V]):
    """Shards of a table, complete as soon as they are committed to, if anybody is interested."""

    def __init__(self, *, every: bool = True) -> None:
        self._every = every
        self._rows: dict[str, dict[K, V]] = {}
        self._sequences: dict[str, int] = {}
        self._changes: asyncio.Queue[list[Change[K, V]]] = asyncio.Queue()
        self._assembling: list[Change[K, V]] = []
        self.is_assembling = False
        """Changes reach the rows, but the reader gets them with a later commit."""
        self.latest_caution = 0
        self._news = Broadcast()
        self.interest: set[str] = set()

    @property
    def subscriber(self) -> TableSubscriber[K, V]:
        """Itself, for code under test."""
        return cast(TableSubscriber[K, V], self)

    def commit(
        self,
        upserts: Mapping[K, V] | None = None,
        removes: Iterable[K] = (),
        *,
        sequence: int = 1,
        shard: str = ONE_SHARD,
        traceparent: str = "",
    ) -> None:
        """Have the owner's change of one shard arrive."""
        self.commit_together({shard: upserts or {}}, removes, sequence=sequence, traceparent=traceparent)

    def commit_together(
        self,
        shards: Mapping[str, Mapping[K, V]],
        removes: Iterable[K] = (),
        *,
        sequence: int = 1,
        traceparent: str = "",
    ) -> None:
        """Have changes of several shards arrive in one hand-over."""
        changes = []
        for shard, upserts in shards.items():
            rows = self._rows.setdefault(shard, {})
            rows.update(upserts)
            for key in removes:
                rows.pop(key, None)
            self._sequences[shard] = sequence
            changes.append(Change(shard, sequence, dict(upserts), frozenset(removes), traceparent=traceparent))
        self._assembling += changes
        if not self.is_assembling:
            self._changes.put_nowait(self._assembling)
            self._assembling = []
        self._news.notify()

    @property
    def complete(self) -> bool:
        return bool(self._sequences)

    @property
    def epoch(self) -> int:
        return max((history_of(each) + 1 for each in map(self.sequence, self._sequences) if each), default=0)

    @property
    def shards(self) -> Iterable[str]:
        return self._sequences.keys()

    def has_unread(self, shard: str) -> bool:
        return any(each.shard == shard for each in self._assembling)

    def shard_complete(self, shard: str) -> bool:
        return self.sequence(shard) > 0

    def sequence(self, shard: str) -> int:
        return self._sequences.get(shard, 0) if self._every or shard in self.interest else 0

    def caution(self, _shard: str) -> int:
        return self.latest_caution

    def rows(self, shard: str) -> Mapping[K, V]:
        return self._rows.get(shard, {}) if self.sequence(shard) else {}

    def release_rows(self, _change: object, _placeholder: object) -> None:
        """Keep the rows, because memory does not matter here."""

    def add_shard(self, shard: str) -> None:
        self.interest.add(shard)
        self._news.notify()

    def drop_shard(self, shard: str) -> None:
        self.interest.discard(shard)

    async def wait_complete(self) -> None:
        await self._news.wait_until(lambda: self.complete)

    async def wait_sequence(self, shard: str, sequence: int) -> None:
        await self._news.wait_until(lambda: self.sequence(shard) >= sequence)

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        await self._news.wait_until(holds)

    async def run(self) -> None:
        """Stand in for the loop that listens: rows come by ``commit``."""
        await asyncio.Event().wait()

    async def changes(self) -> AsyncIterator[list[Change[K, V]]]:
        while True:
            yield await self._changes.get()


async def turns(count: int = 20) -> None:
    """Let the loops that are ready run."""
    for _ in range(count):
        await asyncio.sleep(0)
