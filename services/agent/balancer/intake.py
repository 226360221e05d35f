"""Passes the tables' changes to the directory in order, one Service at a time for snapshots.

The reconciler takes only as many steps as it can program, so few rows are decoded at any time.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final, TypeVar

from cilia.contracts.services import Backend, BackendKey, Service, shard_of
from cilia.table.shard import Change
from services.agent.balancer.directory import ServiceDirectory

NAMES_PER_STEP: Final = 4096
K = TypeVar("K")
V = TypeVar("V")
Decode = Callable[[tuple[bytes, ...]], Iterable[Iterable[tuple[K, V]]]]


class Intake:
    """Queue of the changes that wait behind a snapshot. Other changes pass immediately."""

    def __init__(self, directory: ServiceDirectory) -> None:
        self._directory = directory
        self._queue = deque[Iterator[bool | None]]()
        """Each step yields True if it took long enough to end the turn."""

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
                if next(self._queue[0]):
                    return
            except StopIteration:
                self._queue.popleft()

    def _put(self, feed: Callable[[dict[K, V], Iterable[K]], None], upserts: dict[K, V], removes: Iterable[K]) -> None:
        if self._queue:
            self._queue.append(map(feed, [upserts], [removes]))  # lazy: one step
        else:
            feed(upserts, removes)

    def _names_in(self, shard: str) -> Generator[bool, None, set[str]]:
        names, found = self._directory.names(), set[str]()
        for first in range(0, len(names), NAMES_PER_STEP):
            found.update(name for name in names[first : first + NAMES_PER_STEP] if shard_of(name) == shard)
            yield len(names) > NAMES_PER_STEP
        return found

    def _replace_services(self, shard: str, blocks: Iterable[Iterable[tuple[str, Service]]]) -> Iterator[bool]:
        gone = yield from self._names_in(shard)
        for block in blocks:
            for name, service in block:
                gone.discard(name)
                self._directory.feed_services({name: service}, ())
                yield False
        for name in gone:
            self._directory.feed_services({}, [name])
            yield False

    def _replace_backends(self, shard: str, blocks: Iterable[Iterable[tuple[BackendKey, Backend]]]) -> Iterator[bool]:
        known = yield from self._names_in(shard)
        services = defaultdict[str, dict[BackendKey, Backend]](dict, {name: {} for name in known})
        for block in blocks:
            for key, backend in block:
                services[key.service][key] = backend
            yield True
        while services:
            self._directory.replace_backends(*services.popitem())
            yield False
