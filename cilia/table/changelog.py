"""Holds the rows of a table that a component publishes, and its recent and unsent changes.

One task of the component writes this state (``reset``, ``commit``), and the publishing tasks read
it. Every replica builds its own copy from etcd, so any replica can serve snapshots or take over as
leader. A new leader's first updates repeat the recent changes, because the old leader may not have
sent them. No I/O.
"""

import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import groupby, islice, repeat, takewhile
from operator import itemgetter
from typing import Final, Generic, TypeVar

from msgspec import Struct, field

from cilia.contracts.distribution import Beacon, Delta
from cilia.contracts.tables import Table
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.table.heads import Heads
from cilia.table.reload import Reload
from cilia.table.wire import Packed, encode_delta, encode_packed

K = TypeVar("K")
V = TypeVar("V")

LOG_LIMIT: Final = 65_536
"""Maximum number of row changes in the log."""
LOG_SECONDS: Final = 600.0
"""Changes leave the log at about this age. A subscriber that was absent for longer resyncs."""
MANY_SHARDS: Final = 4096
"""Packed changes to this many shards bypass the log. A subscriber that misses them resyncs."""
MAX_SKIPS: Final = 256
"""Number of remembered commits that advanced the sequence by more than one."""
Rows = Collection[tuple[K, V | None]] | Packed[tuple[K, V | None]]
"""Pairs of key and row. None marks a removed row."""


class Outgoing(Struct, Generic[K, V], frozen=True, gc=False):
    """A delta to send, with the trace context of its newest commit.

    Attributes:
        packed: The rows in compact form, if there are many. They are encoded when they are sent.
    """

    shard: str
    delta: Delta[K, V]
    traceparent: str
    packed: Packed[tuple[K, V | None]] | None = None

    def encode(self) -> list[bytes]:
        """Encode the delta as one or more bus messages."""
        return encode_delta(self.delta) if self.packed is None else encode_packed(self.delta, self.packed)


class _Pending(Struct, Generic[K, V], gc=False):
    """A shard's unpublished changes since ``previous``. None marks a removed row."""

    previous: int
    changes: dict[K, V | None] = field(default_factory=dict)
    traceparent: str = ""
    packed: Packed[tuple[K, V | None]] | None = None
    """Changes in compact form. They are expanded into ``changes`` when others are added."""

    def add(self, rows: Rows[K, V]) -> None:
        """Add the rows that a commit changed. This is idempotent."""
        if isinstance(rows, Packed) and not self.changes and self.packed in (None, rows):
            self.packed = rows
            return
        if self.packed is not None:
            self.changes.update(self.packed)
            self.packed = None
        self.changes.update(rows)


class Changelog(Generic[K, V]):
    """Rows, log and pending deltas of one table. ``sequence`` is 0 until the first reset.

    Args:
        computed: A view of the rows by shard, if the component stores them in a more compact form.
            The view must already be up to date when ``commit`` or ``reset`` is called.
    """

    def __init__(
        self,
        table: Table[K, V],
        *,
        computed: Mapping[str, Mapping[K, V]] | None = None,
        log_limit: int = LOG_LIMIT,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.table = table
        self.epoch = 0
        self.sequence = 0
        self._rows: dict[str, dict[K, V]] = {}
        self._lent: set[str] = set()
        self._computed = computed
        self._reset_at = 0
        self.expected = 0
        """The highest sequence that a subscriber requested and this replica did not reach in
        time.
        """
        self.log_start = 0
        """The log holds every change in (log_start, sequence]."""
        self.leading = False
        self.caution = 0
        """The value of ``Delta.caution``. The component sets it before it commits that revision."""
        self._log_limit = log_limit
        self._log: dict[str, deque[tuple[int, Rows[K, V]]]] = {}
        self._order: deque[tuple[int, str]] = deque()  # keys of the log, the oldest first
        self._logged = 0
        self._clock = clock
        self._times: deque[tuple[float, int]] = deque()  # of some commits, with their sequences
        self.heads = Heads()
        self._versions: dict[str, int] = {}
        self._pending: dict[str, _Pending[K, V]] = {}
        self._together = False
        self._skips: deque[tuple[int, int]] = deque(maxlen=MAX_SKIPS)
        self.on_replace: Callable[[K, V], None] | None = None
        """Called with each row that a commit replaces or removes."""

    @property
    def rows(self) -> Mapping[str, Mapping[K, V]]:
        """Rows by shard."""
        return self._rows if self._computed is None else self._computed

    @property
    def is_computed(self) -> bool:
        """Whether the component holds the rows, in another form."""
        return self._computed is not None

    def lend(self, shards: Collection[str]) -> Mapping[str, Mapping[K, V]]:
        """Return the rows of some shards. Unless they are computed, later commits leave them as
        they are, because a commit copies a lent shard before it changes it.
        """
        if self._computed is not None:
            return self._computed
        lent = {shard: self._rows[shard] for shard in shards if shard in self._rows}
        self._lent.update(lent)
        return lent

    def reset(self, rows: Mapping[K, V] | Reload[K, V], sequence: int, epoch: int) -> None:
        """Replace the table with its state at ``sequence``. A computed table ignores ``rows``.

        Within one epoch, this commits the differences, so that subscribers need no snapshot. They
        do need a snapshot if there are many differences, or if the rows are computed. An older
        state is ignored. Epochs begin at 1, and are negated in the shared form of a table.
        """
        if (abs(epoch), sequence) < (abs(self.epoch), self.sequence):
            return
        reload = rows if isinstance(rows, Reload) else Reload(self.table)
        if not isinstance(rows, Reload):
            run_sync(reload.prepare(rows, self._rows))
        if epoch != self.epoch or self._computed is not None:
            self._begin_log(sequence, epoch)
        elif sequence == self.sequence:
            return
        elif reload.differences is None:
            self._begin_log(sequence, epoch)
        else:
            upserts = {key: row for key, row in reload.differences.items() if row is not None}
            self.commit(sequence, upserts, [key for key in reload.differences if key not in upserts])
        self._rows, reload.shards = reload.shards, self._rows
        self._lent.clear()

    def _begin_log(self, sequence: int, epoch: int) -> None:
        self.epoch, self.sequence, self.log_start, self._reset_at = epoch, sequence, sequence, sequence
        self._order.clear()
        self._times.clear()
        self._logged = 0
        self.heads.reset(sequence)
        for store in (self._log, self._pending, self._versions):
            store.clear()

    def commit(
        self,
        sequence: int,
        upserts: Mapping[K, V],
        removes: Iterable[K] = (),
        *,
        packed: Mapping[str, Packed[tuple[K, V | None]]] | None = None,
        traceparent: str = "",
        together: bool = False,
    ) -> None:
        """Apply the changes of ``sequence``. An empty commit only advances the sequence.

        A sequence that was already applied is ignored.

        Args:
            packed: Large changes to further shards, in compact form. Only for computed tables.
            together: Subscribers deliver the changes of all their shards to the reader at once.
        """
        if sequence <= self.sequence:
            return
        self._together |= together
        if sequence > self.sequence + 1:
            self._skips.append((self.sequence, sequence))
        self.sequence = sequence
        changed: Rows[K, V] = [*zip(removes, repeat(None)), *upserts.items()]
        shards = map(self.table.shard, (key for key, _ in changed))
        for shard, rows in groupby(zip(shards, changed, strict=True), itemgetter(0)):
            self._record_change(shard, [row for _, row in rows], traceparent)
        if packed and len(packed) >= MANY_SHARDS:
            self._change_unlogged(packed, traceparent)
            return
        for shard, some in (packed or {}).items():
            self._record_change(shard, some, traceparent)
        while self._logged > self._log_limit:
            self._forget_oldest()
        self._forget_expired()

    def _record_change(self, shard: str, rows: Rows[K, V], traceparent: str) -> None:
        self._versions[shard] = self.sequence
        if self._computed is None:
            self._store_rows(shard, rows)
        log = self._log.get(shard)
        if log is None:
            log = self._log[shard] = deque()
        log.append((self.sequence, rows))
        self._order.append((self.sequence, shard))
        self._logged += len(rows)
        before = self.heads.move(shard, self.sequence)
        if self.leading:
            pending = self._pending.get(shard)
            if pending is None:
                pending = self._pending[shard] = _Pending(before)
            pending.add(rows)
            pending.traceparent = traceparent or pending.traceparent

    def _change_unlogged(self, packed: Mapping[str, Packed[tuple[K, V | None]]], traceparent: str) -> None:
        self._log.clear()
        self._order.clear()
        self._logged, self.log_start = 0, self.sequence
        for shard, rows in packed.items():
            self._versions[shard] = self.sequence
            before = self.heads.move(shard, self.sequence)
            if shard in self._pending:
                self._pending[shard].add(rows)
            elif self.leading:
                self._pending[shard] = _Pending(before, {}, traceparent, rows)

    def _store_rows(self, shard: str, changes: Iterable[tuple[K, V | None]]) -> None:
        if shard in self._lent:
            self._lent.remove(shard)
            self._rows[shard] = self._rows[shard].copy()
        rows = self._rows.setdefault(shard, {})
        for key, row in changes:
            if self.on_replace and key in rows:
                self.on_replace(key, rows[key])
            if row is None:
                rows.pop(key, None)
            else:
                rows[key] = row
        if not rows:
            del self._rows[shard], self._versions[shard]

    def _forget_oldest(self) -> None:
        """Drop the oldest log entry, which is one commit's changes to one shard.

        It is dropped entirely, because an incomplete entry would be useless.
        """
        self.log_start, shard = self._order.popleft()
        entries = self._log[shard]
        self._logged -= len(entries.popleft()[1])
        if not entries:
            del self._log[shard]

    def _forget_expired(self) -> None:
        """Drop old entries, so that the log of a quiet cluster does not grow for days."""
        now, times = self._clock(), self._times
        if not times or now - times[-1][0] >= LOG_SECONDS / 10:
            times.append((now, self.sequence))
        while now - times[0][0] > LOG_SECONDS:
            _, expired = times.popleft()
            while self._order and self._order[0][0] <= expired:
                self._forget_oldest()

    def version(self, shard: str) -> tuple[int, int]:
        """Return a cache key that identifies the shard's current content."""
        if self._computed is None and shard not in self._rows:
            return 0, 0
        return self.epoch, self._versions.get(shard, self._reset_at)

    def changes(self, shard: str, since: int) -> dict[K, V | None] | None:
        """Return the shard's changes after ``since``, or None if the log no longer has them all."""
        if not self.heads.changed(shard, since):
            return {}
        if since < self.log_start:
            return None
        recent = list(takewhile(lambda entry: entry[0] > since, reversed(self._log.get(shard, ()))))
        return {key: row for _, rows in reversed(recent) for key, row in rows}

    def has_skipped(self, first: int, last: int) -> bool:
        """Return True if a sequence from ``first`` to ``last`` may lack a commit of its own."""
        is_forgotten = len(self._skips) == MAX_SKIPS and first < self._skips[0][0]
        return is_forgotten or any(before < last and first < after for before, after in self._skips)

    def lead(self, since: int) -> int:
        """Start publishing, and resend changes after ``since`` in case the previous leader did not.

        Returns:
            The sequence after which every change is published. It is later than ``since`` if the
            log does not go back that far.
        """
        self.leading = True
        since, self._pending = max(since, self.log_start), {}
        for shard, _ in self.heads.since(since):
            previous = next((at for at, _ in reversed(self._log.get(shard, ())) if at <= since), self.log_start)
            self._pending[shard] = _Pending(previous, self.changes(shard, since) or {})
        return since

    def follow(self) -> None:
        """Leave publishing to another replica."""
        self.leading = False
        self._pending.clear()

    def take_pending(self) -> list[Outgoing[K, V]]:
        """Take the deltas that are to be published now, one for each shard that changed."""
        pending, self._pending = self._pending, {}
        together, self._together = self._together and len(pending) > 1, False
        outgoing = []
        for shard, each in pending.items():
            upserts = (
                tuple([(key, row) for key, row in each.changes.items() if row is not None]) if each.changes else ()
            )
            removes = tuple([key for key, row in each.changes.items() if row is None]) if each.changes else ()
            delta = Delta(
                self.epoch, each.previous, self.sequence, upserts, removes, together=together, caution=self.caution
            )
            outgoing.append(Outgoing(shard, delta, each.traceparent, each.packed))
        return outgoing

    @property
    def has_pending(self) -> bool:
        """Return True if there is something to publish."""
        return bool(self._pending)

    def beacon(self, since: int, most: int) -> Beacon | None:
        """Return a beacon for the range (``since``, sequence], or for the known part of it.

        Return None if the beacon would have to list more than ``most`` shards.
        """
        since = max(since, self.heads.start)
        heads = dict(islice(self.heads.since(since), most + 1))
        return Beacon(self.epoch, since, self.sequence, heads) if len(heads) <= most else None
