"""Queues updates of Services and backends from the control plane, and applies them in order.

A full snapshot is applied one Service at a time, and only as fast as the agent can write the BPF
maps. Few decoded records are therefore in memory at any time.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain, groupby
from typing import Final, TypeVar

import msgspec

from cilia.contracts.services import BACKENDS, SERVICES, Backend, BackendKey, Service, shard_of
from cilia.table.shard import Change
from services.agent.core.balancer.directory import ServiceDirectory

MAX_UNQUEUED_ROWS: Final = 64
NAMES_PER_STEP: Final = 4096
K = TypeVar("K")
V = TypeVar("V")
Decode = Callable[[tuple[bytes, ...]], Iterable[Iterable[tuple[K, V]]]]
Search = Generator[bool, None, set[str]]
Feed = Callable[[dict[K, V], Iterable[K]], None]
_encode = msgspec.msgpack.Encoder().encode
_decode_backends = msgspec.msgpack.Decoder(list[tuple[BackendKey, Backend]]).decode


class UpdateQueue:
    """Queue of snapshots, large changes and the changes behind them. Others pass immediately."""

    def __init__(self, directory: ServiceDirectory) -> None:
        self._directory = directory
        self._queue = deque[Iterator[bool]]()
        """Each step yields True if it was slow enough that :meth:`advance` should return."""

    @property
    def is_busy(self) -> bool:
        """Whether the directory lacks changes that have arrived."""
        return bool(self._queue)

    def put_services(self, change: Change[str, Service], decode: Decode[str, Service]) -> None:
        """Add a change of the services table."""
        known = self._known_names(SERVICES.name, change.shard)
        if change.blocks is not None:
            self._queue.append(self._replace_services(known, decode(change.blocks)))
        self._put(self._directory.feed_services, change, str)

    def put_backends(self, change: Change[BackendKey, Backend], decode: Decode[BackendKey, Backend]) -> None:
        """Add a change of the backends table."""
        known = self._known_names(BACKENDS.name, change.shard)
        if change.blocks is not None:
            self._queue.append(self._replace_backends(known, decode(change.blocks)))
        self._put(self._directory.feed_backends, change, lambda key: key.service)

    def advance(self, steps: int) -> None:
        """Pass on up to ``steps`` Services."""
        for _ in range(steps):
            if not self._queue:
                return
            try:
                if next(self._queue[0]):
                    return
            except StopIteration:
                self._queue.popleft()

    def _put(self, feed: Feed[K, V], change: Change[K, V], name_of: Callable[[K], str]) -> None:
        if self._queue or len(change.upserts) + len(change.removes) > MAX_UNQUEUED_ROWS:
            self._queue.append(_feed_by_service(feed, change, name_of))
        else:
            feed(change.upserts, change.removes)

    def _known_names(self, table: str, shard: str) -> Search | None:
        """Return a search for the names whose rows a snapshot replaces; None if there are none."""
        if (table, shard) in self._directory.fed_shards:
            return self._names_in_shard(shard)
        self._directory.fed_shards.add((table, shard))
        return None

    def _names_in_shard(self, shard: str) -> Search:
        names, found = self._directory.names(), set[str]()
        for first in range(0, len(names), NAMES_PER_STEP):
            found.update(name for name in names[first : first + NAMES_PER_STEP] if shard_of(name) == shard)
            yield len(names) > NAMES_PER_STEP
        return found

    def _replace_services(
        self, search: Search | None, blocks: Iterable[Iterable[tuple[str, Service]]]
    ) -> Iterator[bool]:
        gone = (yield from search) if search else set()
        for block in blocks:
            for name, service in block:
                gone.discard(name)
                self._directory.put_service(name, service)
                yield False
        for name in gone:
            self._directory.put_service(name, None)
            yield False

    def _replace_backends(
        self, search: Search | None, blocks: Iterable[Iterable[tuple[BackendKey, Backend]]]
    ) -> Iterator[bool]:
        known = (yield from search) if search else set()
        # A Service's rows may be in any block. They wait encoded, because a decoded shard takes
        # megabytes, which Python cannot return once lasting objects lie among them.
        services = defaultdict[str, list[bytes]](list, {name: [] for name in known})
        for block in blocks:
            for name, rows in groupby(block, lambda row: row[0].service):
                services[name].append(_encode(list(rows)))
            yield True
        while services:
            name, parts = services.popitem()
            self._directory.replace_backends(name, dict(chain.from_iterable(map(_decode_backends, parts))))
            yield False


def _feed_by_service(feed: Feed[K, V], change: Change[K, V], name_of: Callable[[K], str]) -> Iterator[bool]:
    """Pass on all rows of one Service in each step, because they change atomically."""
    services = defaultdict[str, list[K]](list)
    for key in (*change.upserts, *change.removes):
        services[name_of(key)].append(key)
    for keys in services.values():
        feed({key: change.upserts[key] for key in keys if key in change.upserts}, change.removes.intersection(keys))
        yield False
