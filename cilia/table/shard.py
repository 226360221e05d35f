"""Keeps a subscriber's copy of one partition (*shard*) of a replicated table. No I/O.

The copy is built from the publisher's snapshots, updates (*deltas*) and heartbeats (*beacons*).

The copy never returns to an older version; versions are ordered by epoch, and then by sequence
number. Deltas that arrive too early are buffered, and outdated messages are dropped. ``behind``
means that a snapshot is needed. The sign of an epoch is the form of the rows
(:mod:`cilia.contracts.distribution`), and only a full snapshot changes it.

The delta buffer handles this race::

    publisher   41 ---- 42 ---- 43 ---- 44
    snapshot      requested      `- at 43
    deltas                 42      43      44     arrive first: buffered, then 44 applies to 43
"""

from collections.abc import Container, Mapping
from typing import Final, Generic, TypeVar

from msgspec import Struct

from cilia.contracts.distribution import Beacon, Delta

K = TypeVar("K")
V = TypeVar("V")

KEPT_DELTAS: Final = 256
"""Maximum number of buffered deltas that cannot be applied yet."""

BEACONS_BEHIND: Final = 3
"""Number of consecutive outdated beacons that triggers a resync. A new leader may send a few."""


class Change(Struct, Generic[K, V], frozen=True):
    """The difference from a shard's previously reported rows. If empty, only the sequence advanced.

    Attributes:
        sequence: The sequence of the shard after this change.
        upserts: Rows that were added or changed.
        removes: Keys of the removed rows.
        full: The change results from a full snapshot or from unsubscribing, not from deltas.
        traceparent: W3C trace context of the newest cause, or empty.
        blocks: Compressed rows that replace the shard before the upserts and removes apply. Only a
            :class:`~cilia.table.stream.TableStream` sets them.
    """

    shard: str
    sequence: int
    upserts: dict[K, V]
    removes: frozenset[K]
    full: bool = False
    traceparent: str = ""
    blocks: tuple[bytes, ...] | None = None

    def then(self, later: "Change[K, V]") -> "Change[K, V]":
        """Merge this change with a later change."""
        if later.blocks is not None:
            return later
        upserts = {key: row for key, row in self.upserts.items() if key not in later.removes} | later.upserts
        removes = (self.removes - later.upserts.keys()) | later.removes
        traceparent = later.traceparent or self.traceparent
        return Change(self.shard, later.sequence, upserts, removes, self.full or later.full, traceparent, self.blocks)


class Snapshot(Struct, Generic[K, V], frozen=True):
    """Rows of a shard, or (``since`` above 0) its changes in (``since``, ``sequence``]."""

    epoch: int
    sequence: int
    since: int
    upserts: dict[K, V]
    removes: tuple[K, ...] = ()


class SubscribedShard(Generic[K, V]):
    """The rows of one shard at ``(epoch, sequence)``. ``complete`` is set by the first snapshot."""

    def __init__(self, shard: str) -> None:
        self.shard = shard
        self.epoch = 0
        self.sequence = 0
        self.complete = False
        self.rows: dict[K, V] = {}
        self.suspect = False
        """Messages may have been lost. The shard resyncs unless a beacon shows that it is
        current.
        """
        self.changed_at = (0, 0)
        """The rows are those of every position from this one up to :attr:`position`."""
        self.caution = 0
        """No change of the rows after this sequence needs caution (``Delta.caution``)."""
        self.is_urgent = False
        """A reader waits for the shard to catch up, so its request is not delayed."""
        self._beacons_behind = 0
        self._assumed = 0  # all deltas up to here were sent, according to a beacon without a shard list
        self._covered = (0, 0, 0)  # epoch, start and end of the latest beacons without a gap
        self._newest_seen = (0, 0)
        self._kept: dict[int, Delta[K, V]] = {}
        self._parts: list[Delta[K, V]] = []
        self._traceparents: dict[int, str] = {}

    @property
    def position(self) -> tuple[int, int]:
        """(epoch, sequence) of the rows, which is the same in both forms."""
        return abs(self.epoch), self.sequence

    @property
    def behind(self) -> bool:
        """Return True if a snapshot is needed."""
        return not self.complete or self._newest_seen > self.position

    @property
    def reached(self) -> int:
        """The sequence of the rows, assuming that no delta was lost undetected."""
        return max(self.sequence, self._assumed)

    @property
    def unproven(self) -> bool:
        """Whether ``reached`` is only assumed, so that a snapshot request should verify it."""
        return self._assumed > self.sequence

    @property
    def wanted(self) -> int:
        """The minimum sequence of a useful snapshot; 0 accepts any."""
        return max(self._newest_seen[1], self.sequence)

    def start(self, empty: "SubscribedShard[K, V]") -> None:
        """Initialise this shard as empty, at the position of the placeholder shard ``empty``."""
        self.epoch, self.sequence, self.complete = empty.epoch, empty.sequence, empty.complete
        self._assumed = empty.reached

    def expect(self, position: tuple[int, int], *, is_urgent: bool) -> None:
        """Count as behind until the rows are proven to have reached a position."""
        self._record_position(*position)
        self.is_urgent = is_urgent

    def feed_delta(self, delta: Delta[K, V], traceparent: str = "") -> list[Change[K, V]]:
        """Apply or buffer a delta, and return the resulting changes."""
        if (abs(delta.epoch), delta.sequence) <= self.position and self.complete:
            return []
        if delta.caution > self.sequence:
            self.caution = max(self.caution, delta.caution)
        if self._is_next(delta):
            self._newest_seen = max(self._newest_seen, (abs(delta.epoch), delta.sequence))
            upserts = dict(delta.upserts)
            return [self._apply(delta.sequence, upserts, delta.removes, traceparent=traceparent)]
        whole = self._assemble_delta(delta)
        self._record_position(delta.epoch, delta.sequence)
        if whole is None or abs(whole.epoch) < self._newest_seen[0]:
            return []
        self._buffer_delta(whole, traceparent)
        return self._apply_buffered()

    def feed_beacon(self, beacon: Beacon) -> None:
        """Apply a beacon: advance if the shard is unchanged, and otherwise mark it as behind.

        If beacons stay older than the rows, etcd may have been restored from a backup. The shard
        then requests a snapshot at its own sequence, which makes the publisher detect the restore.
        """
        self._beacons_behind = self._beacons_behind + 1 if (abs(beacon.epoch), beacon.sequence) < self.position else 0
        self.suspect = self.suspect or self._beacons_behind >= BEACONS_BEHIND
        if abs(beacon.epoch) < self._newest_seen[0] or self._beacons_behind:
            return
        self._record_position(beacon.epoch, 0)
        if not self.complete or abs(self.epoch) != abs(beacon.epoch):
            return
        since = self._extend_covered(beacon)
        if beacon.epoch != self.epoch:  # it proves nothing about rows of the other form
            self._record_position(beacon.epoch, min(max(since, self.sequence + 1), beacon.sequence))
            self.suspect = self.suspect or not self.behind
        else:
            self._follow_beacon(beacon, since)

    def _follow_beacon(self, beacon: Beacon, since: int) -> None:
        if beacon.heads is None:
            if self.reached < since:
                self._record_position(beacon.epoch, since)
            elif not (self.suspect or self.behind):
                self._assumed = beacon.sequence
            return
        head = beacon.heads.get(self.shard)
        if head is not None and head > self.sequence:
            self._record_position(beacon.epoch, head)
        elif head is None and self.reached < since:
            self._record_position(beacon.epoch, since)
        elif head is None and self.sequence < beacon.since:
            self._assumed = self._assumed if self.suspect or self.behind else beacon.sequence
        else:
            self.sequence = max(self.sequence, beacon.sequence)
            self.suspect = self.suspect and self._newest_seen > self.position

    def _extend_covered(self, beacon: Beacon) -> int:
        """Return the sequence since which the beacons have had no gap.

        A snapshot only has to reach that sequence. Otherwise, one that takes longer than the
        interval between two beacons would always arrive outdated.
        """
        if self.reached >= beacon.since and not (self.behind or self.suspect):
            return beacon.since
        epoch, start, end = self._covered
        continues = epoch == beacon.epoch and beacon.since <= end and not self.suspect
        start = min(start, beacon.since) if continues else beacon.since
        self._covered = beacon.epoch, start, beacon.sequence
        return start

    @staticmethod
    def advance_unchanged(
        shards: "Mapping[str, SubscribedShard[K, V]]", beacon: Beacon, stale: Container[str]
    ) -> "list[SubscribedShard[K, V]]":
        """Apply a beacon to the shards that it merely advances, and return all other shards.

        This is the common case of :meth:`feed_beacon` without its calls, because an agent may have
        a thousand shards and receive ten beacons a second.
        """
        epoch, since, sequence, heads = beacon.epoch, beacon.since, beacon.sequence, beacon.heads
        others, named = [], heads or ()
        for name, each in shards.items():
            if (
                each.epoch != epoch
                or each.sequence > sequence
                or each._beacons_behind
                or name in stale
                or name in named
            ):
                others.append(each)
            elif heads is not None and each.sequence >= since:
                each.sequence = sequence
            elif each._assumed >= since or each.sequence >= since:
                each._assumed = sequence
            else:
                others.append(each)
        return others

    def feed_snapshot(self, snapshot: Snapshot[K, V]) -> list[Change[K, V]]:
        """Apply a snapshot, unless it is older than the rows or than the newest known epoch."""
        epoch = abs(snapshot.epoch)
        if epoch < self._newest_seen[0] or (self.complete and (epoch, snapshot.sequence) < self.position):
            return []
        if self.complete and (snapshot.epoch, snapshot.sequence) == (self.epoch, self.sequence):
            self.suspect = False
            return []
        if snapshot.since and not (self.complete and self.epoch == snapshot.epoch and snapshot.since <= self.sequence):
            return []
        self._record_position(snapshot.epoch, 0)
        if snapshot.epoch != self.epoch:
            self._assumed = 0
        self.epoch, self.complete, self.suspect = snapshot.epoch, True, False
        removes = snapshot.removes if snapshot.since else tuple(key for key in self.rows if key not in snapshot.upserts)
        change = self._apply(snapshot.sequence, snapshot.upserts, removes, full=not snapshot.since)
        if change.upserts or change.removes:  # a snapshot does not tell which revisions it spans
            self.caution = max(self.caution, snapshot.sequence)
        return [change, *self._apply_buffered()]

    def forget(self) -> Change[K, V]:
        """Return the change that removes every row, for when the subscription ends."""
        return Change(self.shard, self.sequence, {}, frozenset(self.rows), full=True)

    def _record_position(self, epoch: int, sequence: int) -> None:
        epoch = abs(epoch)
        if epoch > self._newest_seen[0]:
            self._kept.clear()
            self._parts.clear()
        self._newest_seen = max(self._newest_seen, (epoch, sequence))

    def _is_next(self, delta: Delta[K, V]) -> bool:
        """Return True in the common case: the delta applies directly, and none is buffered."""
        is_plain = delta.parts == 1 and not self._kept and not self._parts
        is_current_epoch = delta.epoch == self.epoch and abs(self.epoch) == self._newest_seen[0]
        return is_plain and is_current_epoch and self.complete and delta.previous <= self.sequence

    def _assemble_delta(self, delta: Delta[K, V]) -> Delta[K, V] | None:
        if delta.parts == 1:
            return delta
        if delta.part == 0:
            self._parts = []
        elif len(self._parts) != delta.part or self._parts[0].batch != delta.batch:
            return None  # a part is missing: the shard is marked as behind, so a snapshot follows
        self._parts.append(delta)
        if len(self._parts) < delta.parts:
            return None
        parts, self._parts = self._parts, []
        upserts = tuple(pair for part in parts for pair in part.upserts)
        removes = tuple(key for part in parts for key in part.removes)
        return Delta(delta.epoch, delta.previous, delta.sequence, upserts, removes)

    def _buffer_delta(self, delta: Delta[K, V], traceparent: str) -> None:
        other = self._kept.get(delta.sequence)
        if other is None or delta.previous < other.previous:
            self._kept[delta.sequence] = delta
            if traceparent:
                self._traceparents[delta.sequence] = traceparent
        if len(self._kept) > KEPT_DELTAS:
            del self._kept[min(self._kept)]

    def _apply_buffered(self) -> list[Change[K, V]]:
        changes = []
        for sequence in sorted(self._kept):
            delta = self._kept[sequence]
            if not self.complete or abs(delta.epoch) != abs(self.epoch):
                break
            if sequence > self.sequence:
                if delta.previous > self.sequence or delta.epoch != self.epoch:
                    break
                traceparent = self._traceparents.get(sequence, "")
                changes.append(self._apply(sequence, dict(delta.upserts), delta.removes, traceparent=traceparent))
            del self._kept[sequence]
            self._traceparents.pop(sequence, None)
        return changes

    def _apply(
        self, sequence: int, upserts: dict[K, V], removes: tuple[K, ...], *, full: bool = False, traceparent: str = ""
    ) -> Change[K, V]:
        changed = {key: row for key, row in upserts.items() if self.rows.get(key) != row}
        gone = frozenset(key for key in removes if key in self.rows)
        for key in gone:
            del self.rows[key]
        self.rows.update(changed)
        self.sequence = sequence
        if full or upserts or removes:  # equal rows may have differed in between
            self.changed_at = self.position
        return Change(self.shard, sequence, changed, gone, full, traceparent)
