"""Computes the writes that bring the export in etcd to its desired state. No I/O."""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain

from cilia.concurrency.pace import Steps
from cilia.concurrency.split_dict import SplitDict
from cilia.contracts.keys import ExportKeys
from cilia.contracts.mesh_service import Counts

Write = tuple[str, bytes | None]
"""A key and its value; None: it is removed."""


class Backlog:
    """Wanted rows, and once etcd's are known, the writes that lead from those to these.

    Attributes:
        on_change: Is called when there is something to write.
        is_held: The wanted rows are a mix of two revisions, so none may be written.
    """

    def __init__(self, keys: ExportKeys) -> None:
        self._keys = keys
        self._kinds = (keys.endpoints, keys.backends, keys.identities, keys.nodes, keys.membership, keys.encryption)
        order = (
            (keys.membership, True),  # readers judge all rows by it
            (keys.backends, False),  # addresses and blocks are free before others have them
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
        """Prefix, and whether the row is wanted -> keys to write."""
        self._stored: SplitDict[str, bytes] | None = None
        self._sizes: Counter[str] = Counter()
        self.wanted = SplitDict[str, bytes]()
        self.is_held = False
        self.on_change: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    @property
    def counts(self) -> Counts:
        """Numbers of the wanted rows."""
        keys = self._keys
        return Counts(*(self._sizes[kind] for kind in (keys.nodes, keys.identities, keys.endpoints, keys.backends)))

    def want(self, key: str, value: bytes | None) -> None:
        """Have a row exported; None: not any more."""
        if self.wanted.get(key) == value:
            return
        self._sizes[self._kind(key)] += (value is not None) - (self.wanted.take(key) is not None)
        if value is not None:
            self.wanted[key] = value
        self._compare(key)

    def begin(self, stored: Iterable[tuple[str, bytes]]) -> Steps[None]:
        """Take what etcd has; keys of kinds that this version doesn't write are left alone."""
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
        """Forget what etcd has: another may write there now."""
        self._stored = None
        for queue in self._queues.values():
            queue.clear()

    def take(self, most: int, most_bytes: int) -> list[Write]:
        """Return the next writes, one at least if there is any, and count them as done. If they
        fail, :meth:`begin` anew.
        """
        if self.is_held:
            return []
        writes: list[Write] = []
        for key in chain.from_iterable(self._queues.values()):
            value = self.wanted.get(key)
            most_bytes -= len(key) + len(value or b"")
            if writes and (len(writes) == most or most_bytes < 0):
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
