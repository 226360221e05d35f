"""Tracks the partitions (*shards*) of a replicated table that a subscriber receives. No I/O.

A subscriber to the whole table does not know the shards' names in advance. One placeholder, the
*rest*, represents all shards not seen yet. It records the sequence number up to which they are
known to be empty. A new shard starts from that number.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain
from typing import Final, Generic, TypeVar

from cilia.contracts.distribution import Beacon, Delta, SnapshotRequest
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import Table
from cilia.table.shard import Change, Snapshot, SubscribedShard

K = TypeVar("K")
V = TypeVar("V")

REQUEST_EVERY: Final = 8
"""If more shards than this are stale, one combined request is cheaper than separate requests."""
MAX_REQUESTED: Final = 4096
"""Maximum number of shards in one request. Further shards are requested afterwards."""
LOAD_PARTS, MIN_PART_SHARDS = 8, 128


class ResyncReason(Enum):
    """Reasons to request a snapshot, most urgent first."""

    NEW = auto()
    """The shard has not been loaded yet, or a reader waits for it."""
    GAP = auto()
    """A delta is missing for certain."""
    SUSPECT = auto()
    """Messages may have been lost."""
    UNPROVEN = auto()
    """Too many shards changed for beacons to list them, so only a request can rule out a loss."""


@dataclass(frozen=True, slots=True)
class _RowsByShard(Generic[K, V]):
    """Rows of a snapshot of all shards, by shard."""

    upserts: dict[str, dict[K, V]]
    removes: dict[str, list[K]]


class SubscribedShards(Generic[K, V]):
    """The subscribed shards by name.

    Args:
        every: Track all shards of the table, instead of only those passed to :meth:`add`.
        count: Number of shards that the table can have. Once all are known, the placeholder for
            unseen shards is ignored.
        loads_in_parts: Spread many new shards over about LOAD_PARTS requests.
    """

    def __init__(
        self,
        table: Table[K, V],
        *,
        every: bool,
        new_shard: Callable[[str], SubscribedShard[K, V]] = SubscribedShard,
        count: int | None = None,
        loads_in_parts: bool = False,
    ) -> None:
        self.loads_in_parts = loads_in_parts
        self._new_shard, self._count = new_shard, count
        self.table = table
        self.every = every
        self.shards: dict[str, SubscribedShard[K, V]] = {}
        self._rest: SubscribedShard[K, V] = SubscribedShard(EVERY_SHARD)
        self._asked: tuple[str, ...] = ()  # names in the last request for several shards
        self._stale: dict[str, SubscribedShard[K, V]] = {}
        """Shards that are behind or suspect. This index avoids scanning all shards for each
        delta.
        """
        self._may_be_unproven = False

    def add(self, shard: str) -> None:
        """Start tracking a shard."""
        self._update_staleness(self.shards.setdefault(shard, self._new_shard(shard)))

    def drop(self, shard: str) -> Change[K, V] | None:
        """Stop tracking a shard, and return the change that removes its rows."""
        self._stale.pop(shard, None)
        known = self.shards.pop(shard, None)
        return known.forget() if known is not None else None

    @property
    def complete(self) -> bool:
        """Whether every subscribed shard has been loaded. A loaded shard may still be behind."""
        return all(each.complete for each in chain(self._stale.values(), self._unseen_shards()))

    def sequence(self, shard: str) -> int:
        """Return the sequence that a shard has reached; 0 if it is not loaded or not subscribed."""
        known = self.shards.get(shard, self._rest if self.every else None)
        return known.reached if known is not None and known.complete else 0

    def feed_delta(self, shard: str, delta: Delta[K, V], traceparent: str = "") -> list[Change[K, V]]:
        """Apply a shard's delta, and return the resulting changes."""
        known = self._get_shard(shard)
        if known is None:
            return []
        changes = known.feed_delta(delta, traceparent)
        self._update_staleness(known)
        return changes

    def feed_beacon(self, beacon: Beacon) -> None:
        """Apply the table's beacon to all shards."""
        if self.every:
            for shard in beacon.heads or ():
                self._get_shard(shard)
            self._rest.feed_beacon(beacon)
        self._may_be_unproven |= beacon.heads is None
        for known in SubscribedShard.advance_unchanged(self.shards, beacon, self._stale):
            known.feed_beacon(beacon)
            self._update_staleness(known)

    def feed_snapshot(self, shard: str, snapshot: Snapshot[K, V]) -> list[Change[K, V]]:
        """Apply a snapshot of ``shard``. EVERY_SHARD means all shards, or those last requested."""
        if shard != EVERY_SHARD:
            known = self.shards.get(shard)
            return self._feed_snapshot(known, snapshot) if known is not None else []
        parts = self._split_by_shard(snapshot)
        changes: list[Change[K, V]] = []
        for name in dict.fromkeys((*self.shards, *parts.upserts)) if self.every else self._asked:
            known = self._get_shard(name)
            if known is None:
                continue  # dropped meanwhile
            upserts, removes = parts.upserts.get(name, {}), tuple(parts.removes.get(name, ()))
            part = Snapshot(snapshot.epoch, snapshot.sequence, snapshot.since, upserts, removes)
            changes += self._feed_snapshot(known, part)
        self._rest.feed_snapshot(Snapshot(snapshot.epoch, snapshot.sequence, snapshot.since, {}))
        return changes

    def expect(self, known: SubscribedShard[K, V], position: tuple[int, int], *, is_urgent: bool) -> None:
        """Have a shard request a position, unless it already needs a snapshot."""
        if not known.behind:
            known.expect(position, is_urgent=is_urgent)
            self._update_staleness(known)

    def suspect_loss(self) -> None:
        """Record that messages may have been lost, for example while the bus was disconnected."""
        for known in self._all_shards():
            known.suspect = True
        self._stale = dict(self.shards)

    def stale(self) -> dict[str, ResyncReason]:
        """Return the shards that need a snapshot, with the reason. EVERY_SHARD replaces many."""
        if not (self._stale or self._may_be_unproven or self._unseen_shards()):
            return {}
        candidates = chain(self._stale.values(), self._unseen_shards())
        stale = {known.shard: _resync_reason(known) for known in candidates if known.behind or known.suspect}
        if EVERY_SHARD in stale or len(stale) > REQUEST_EVERY:
            return {EVERY_SHARD: min(stale.values(), key=lambda reason: reason.value)}
        self._may_be_unproven = self._may_be_unproven and any(known.unproven for known in self._all_shards())
        if self._may_be_unproven:
            # A subscriber of a single shard may lack the permission to request other shards.
            name = next(iter(self.shards)) if len(self.shards) == 1 and not self.every else EVERY_SHARD
            stale.setdefault(name, ResyncReason.UNPROVEN)
        return stale

    def request(self, shard: str) -> SnapshotRequest:
        """Return the snapshot request for a shard, or for all stale shards if it is EVERY_SHARD."""
        known = [self.shards[shard]] if shard != EVERY_SHARD else list(self._all_shards())
        names: tuple[str, ...] = ()
        if shard == EVERY_SHARD and not self.every:
            known = self._most_urgent()
            names = self._asked = tuple(each.shard for each in known)
        at_least = max((each.wanted for each in known), default=0)
        epochs = {each.epoch for each in known}
        if len(epochs) != 1 or not all(each.complete for each in known):
            return SnapshotRequest(at_least=at_least, shards=names)
        return SnapshotRequest(epochs.pop(), min(each.sequence for each in known), at_least, names)

    def _most_urgent(self) -> list[SubscribedShard[K, V]]:
        """Select the shards for one combined request. Shards that need a full snapshot go first."""
        known = self.shards.values()
        stale = [each for each in known if each.behind or each.suspect]
        if len(stale) > REQUEST_EVERY:
            new = [each for each in stale if not each.complete]
            if self.loads_in_parts:
                del new[max(MIN_PART_SHARDS, len(known) // LOAD_PARTS) :]
            return (new or stale)[:MAX_REQUESTED]
        return [each for each in known if each.unproven][:MAX_REQUESTED]

    def _all_shards(self) -> Iterable[SubscribedShard[K, V]]:
        return chain(self.shards.values(), self._unseen_shards())

    def _unseen_shards(self) -> tuple[SubscribedShard[K, V], ...]:
        """Return the placeholder for unseen shards, unless there cannot be any."""
        return (self._rest,) if self.every and len(self.shards) != self._count else ()

    def _feed_snapshot(self, known: SubscribedShard[K, V], snapshot: Snapshot[K, V]) -> list[Change[K, V]]:
        changes = known.feed_snapshot(snapshot)
        self._update_staleness(known)
        return changes

    def _update_staleness(self, known: SubscribedShard[K, V]) -> None:
        if known.behind or known.suspect:
            self._stale[known.shard] = known
        elif self._stale.pop(known.shard, None):
            known.is_urgent = False

    def _get_shard(self, shard: str) -> SubscribedShard[K, V] | None:
        known = self.shards.get(shard)
        if known is None and self.every:
            known = self.shards[shard] = self._new_shard(shard)
            if self._rest.complete:
                known.start(self._rest)
            self._update_staleness(known)
        return known

    def _split_by_shard(self, snapshot: Snapshot[K, V]) -> _RowsByShard[K, V]:
        parts: _RowsByShard[K, V] = _RowsByShard({}, {})
        for key, row in snapshot.upserts.items():
            parts.upserts.setdefault(self.table.shard(key), {})[key] = row
        for key in snapshot.removes:
            parts.removes.setdefault(self.table.shard(key), []).append(key)
        return parts


def _resync_reason(known: SubscribedShard[K, V]) -> ResyncReason:
    if not known.complete or known.is_urgent:
        return ResyncReason.NEW
    return ResyncReason.GAP if known.behind else ResyncReason.SUSPECT
