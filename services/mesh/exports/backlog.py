"""Queues the etcd writes that update the *export*, the state that remote clusters read. No I/O.

The writes are ordered so that a reader sees a row before the rows that depend on it.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain

from cilia.contracts.keys import ExportKeys
from cilia.contracts.mesh_service import Counts
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import Steps

Write = tuple[str, bytes | None]
"""A key and its value; None deletes the key."""


class Backlog:
    """The desired rows of the export and, after :meth:`begin`, the writes that etcd still needs.

    Attributes:
        on_change: Called when a write is queued.
        is_held: The desired rows are a mix of two revisions, so none may be written.
    """

    def __init__(self, keys: ExportKeys) -> None:
        self._keys = keys
        tables = (keys.endpoints, keys.backends, keys.identities, keys.nodes)
        self._kinds = (*tables, keys.membership, keys.encryption, keys.gateways, keys.selectors)
        order = (
            (keys.membership, True),  # readers validate all rows against it
            (keys.gateways, True),
            (keys.gateways, False),
            (keys.selectors, True),
            (keys.selectors, False),
            (keys.backends, False),  # free addresses and blocks before they are reused
            (keys.endpoints, False),
            (keys.nodes, False),
            (keys.nodes, True),
            (keys.encryption, True),  # after the nodes' keys that it announces
            (keys.encryption, False),
            (keys.identities, True),
            (keys.endpoints, True),
            (keys.backends, True),
            (keys.identities, False),  # no endpoint has it any more
        )
        self._queues: dict[tuple[str, bool], dict[str, None]] = {each: {} for each in order}
        """The pending keys, by prefix and by whether they are written (True) or deleted."""
        self._stored: SplitDict[str, bytes] | None = None
        self._sizes: Counter[str] = Counter()
        self.wanted = SplitDict[str, bytes]()
        self.is_held = False
        self.on_change: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    @property
    def counts(self) -> Counts:
        """The number of desired rows of each kind."""
        keys = self._keys
        return Counts(*(self._sizes[kind] for kind in (keys.nodes, keys.identities, keys.endpoints, keys.backends)))

    def want(self, key: str, value: bytes | None) -> None:
        """Set the desired value of a row; None removes it from the export."""
        if self.wanted.get(key) == value:
            return
        self._sizes[self._kind(key)] += (value is not None) - (self.wanted.take(key) is not None)
        if value is not None:
            self.wanted[key] = value
        self._compare(key)

    def begin(self, stored: Iterable[tuple[str, bytes]]) -> Steps[None]:
        """Load the stored rows, and queue the differences. Keys of unknown kinds are left alone."""
        self.end()
        rows = SplitDict[str, bytes]()
        for key, value in stored:
            if key.startswith(self._kinds):
                rows[key] = self.wanted[key] if self.wanted.get(key) == value else value  # one copy
            yield
        self._stored = rows
        for key in chain(rows, self.wanted):
            if rows.get(key) != self.wanted.get(key):
                self._compare(key)
            yield

    def end(self) -> None:
        """Forget the stored rows, because another replica may change them from now on."""
        self._stored = None
        for queue in self._queues.values():
            queue.clear()

    def take(self, max_writes: int, max_bytes: int) -> list[Write]:
        """Dequeue the next writes, at least one if any is pending, and treat them as stored.

        If they fail, the caller must call :meth:`begin` again.
        """
        if self.is_held:
            return []
        writes: list[Write] = []
        for key in chain.from_iterable(self._queues.values()):
            value = self.wanted.get(key)
            max_bytes -= len(key) + len(value or b"")
            if writes and (len(writes) == max_writes or max_bytes < 0):
                break
            writes.append((key, value))
        for key, value in writes:
            assert self._stored is not None
            self._stored.take(key)
            if value is not None:
                self._stored[key] = value
            self._compare(key)
        return writes

    def _kind(self, key: str) -> str:
        return next(filter(key.startswith, self._kinds))

    def _compare(self, key: str) -> None:
        if self._stored is None:
            return
        kind, value = self._kind(key), self.wanted.get(key)
        for is_wanted in (True, False):
            self._queues.get((kind, is_wanted), {}).pop(key, None)
        if value != self._stored.get(key):
            self._queues[kind, value is not None][key] = None
            self.on_change()
