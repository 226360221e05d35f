"""Passes the tables' changes to the directory in order, one Service at a time for snapshots.

The reconciler takes only as many steps as it can program, so few rows are decoded at any time.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from cilia.contracts.services import Backend, BackendKey, Service, shard_of
from cilia.table.shard import Change
from services.agent.balancer.directory import ServiceDirectory
from services.agent.heap import trim_heap

K = TypeVar("K")
V = TypeVar("V")
Decode = Callable[[tuple[bytes, ...]], Iterable[Iterable[tuple[K, V]]]]


class Intake:
    """Queue of the changes that wait behind a snapshot. Other changes pass immediately."""

    def __init__(self, directory: ServiceDirectory) -> None:
        self._directory = directory
        self._queue = deque[Iterator[None]]()

    @property
    def is_busy(self) -> bool:
        """Whether the directory lacks changes that have arrived."""
        return bool(self._queue)

    def put_services(self, change: Change[str, Service], decode: Decode[str, Service]) -> None:
        """Add a change of the services table."""
        if change.blocks is not None:
            self._queue.append(self._replace_services(change.shard, decode(change.blocks)))
        self._put(self._directory.feed_services, change.upserts, change.removes)

    def put_backends(self, change: Change[BackendKey, Backend], decode: Decode[BackendKey, Backend]) -> None:
        """Add a change of the backends table."""
        if change.blocks is not None:
            self._queue.append(self._replace_backends(change.shard, decode(change.blocks)))
        self._put(self._directory.feed_backends, change.upserts, change.removes)

    def advance(self, steps: int) -> None:
        """Pass on up to ``steps`` Services of a snapshot, or queued changes."""
        for _ in range(steps if self._queue else 0):
            try:
                next(self._queue[0])
            except StopIteration:
                self._queue.popleft()
                if not self._queue:
                    trim_heap()
                    return

    def _put(self, feed: Callable[[dict[K, V], Iterable[K]], None], upserts: dict[K, V], removes: Iterable[K]) -> None:
        if self._queue:
            self._queue.append(map(feed, [upserts], [removes]))  # lazy: one step
        else:
            feed(upserts, removes)

    def _names_in(self, shard: str) -> set[str]:
        return {name for name in self._directory.names() if shard_of(name) == shard}

    def _replace_services(self, shard: str, blocks: Iterable[Iterable[tuple[str, Service]]]) -> Iterator[None]:
        gone = self._names_in(shard)
        for block in blocks:
            for name, service in block:
                gone.discard(name)
                self._directory.feed_services({name: service}, ())
                yield
        for name in gone:
            self._directory.feed_services({}, [name])
            yield

    def _replace_backends(self, shard: str, blocks: Iterable[Iterable[tuple[BackendKey, Backend]]]) -> Iterator[None]:
        services = defaultdict[str, dict[BackendKey, Backend]](dict, {name: {} for name in self._names_in(shard)})
        for block in blocks:
            for key, backend in block:
                services[key.service][key] = backend
            yield
        while services:
            self._directory.replace_backends(*services.popitem())
            yield
