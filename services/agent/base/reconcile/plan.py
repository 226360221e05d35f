"""Plans the batches of writes that bring a kernel table from its applied to its desired state.

It does no I/O. The caller supplies the time as ``now``, in seconds, and the backoff objects that
randomise retry delays.

::

    desired changes: touch ->+
    drift: compare --------->+--> pending --take--> writing --finish--> applied
    all is known: complete ->+      ^                  |
                                    +---- backoff -----+ refused (one object), or full (the table)

An object is deleted when it leaves the desired state. Leftovers of a previous process are pruned
only after :meth:`Plan.complete`.

No step costs more than one batch, regardless of the table's size. Objects that the kernel rejected
are queued for a retry. While the table is full, only deletions are written. Work on the whole table
is split into small steps.
"""

import operator
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from heapq import heappop, heappush
from itertools import count, islice
from typing import Final, Generic, TypeVar

from cilia.runtime.concurrency.backoff import Backoff

K = TypeVar("K")
V = TypeVar("V")
Differences = dict[K, tuple[V | None, V | None]]

RETRYING: Final = float("inf")
"""Value of ``retry_at`` while the retry is in progress."""
SLICE_SIZE: Final = 4096
"""Number of objects that table-wide work processes in one step."""


class Status(StrEnum):
    """Reconciliation status of one object, as in Cilium's statedb."""

    DONE = "done"
    PENDING = "pending"
    ERROR = "error"


@dataclass(frozen=True, slots=True)
class WriteResult(Generic[K]):
    """The objects of a batch that were not written. All other objects were written.

    Attributes:
        refused: Object -> why the kernel rejected it.
        full: Why the table accepts no more objects; empty if it is not full.
        left: Objects that did not fit into the table.
    """

    refused: Mapping[K, str] = field(default_factory=dict)
    full: str = ""
    left: Collection[K] = frozenset()


@dataclass(slots=True)
class _Refusal:
    reason: str
    backoff: Backoff
    retry_at: float


class Plan(Generic[K, V]):
    """Tracks the desired and the applied objects of a table, and plans the necessary writes.

    Args:
        desired: Live view of the desired objects. Call :meth:`touch` after changing it.
        applied: Objects that the table contains at the start. The plan keeps this up to date.
        new_backoff: Creates the backoff for a rejected object, or for the full table.
        matches: Returns True if an applied object (first argument) satisfies the desired one.
    """

    def __init__(
        self,
        desired: Mapping[K, V],
        applied: dict[K, V],
        *,
        new_backoff: Callable[[], Backoff] = lambda: Backoff(1.0, 5.0),
        matches: Callable[[V, V], bool] = operator.eq,
    ) -> None:
        self._desired = desired
        self.applied: Final = applied
        self._new_backoff = new_backoff
        self._matches = matches
        self._pending: dict[K, None] = {}
        self._removals: dict[K, None] = {}
        """Pending deletions: objects that were not desired when they became pending."""
        self._writing: set[K] = set()
        self._refused: dict[K, _Refusal] = {}
        self._retries: list[tuple[float, int, K]] = []
        """Heap of retries. An entry is obsolete if its time is not its object's ``retry_at``."""
        self._numbers = count()
        self._full_backoff = new_backoff()
        self._full_until = 0.0
        self._touched: set[K] | None = None
        """Objects written during the current drift check; None between checks."""
        self.has_more = False
        """The latest batch reached its size limit, so more objects may be ready."""
        self.full = ""
        """Why the table accepts no more objects; empty if it is not full."""
        self.is_complete = False
        """The desired state is completely known, so all other objects are pruned."""
        self.failures = 0
        """Total number of rejected objects, plus batches that found the table full."""

    @property
    def desired(self) -> int:
        """Number of desired objects."""
        return len(self._desired)

    @property
    def pending(self) -> int:
        """Number of objects that are not applied yet, or refused."""
        return len(self._pending) + len(self._refused.keys() - self._pending.keys())

    @property
    def refused(self) -> dict[K, str]:
        """Objects that the kernel refused at the latest attempt, and its reasons."""
        return {key: refusal.reason for key, refusal in self._refused.items()}

    @property
    def refusals(self) -> int:
        """Number of objects that the kernel refused at the latest attempt."""
        return len(self._refused)

    def unapplied(self) -> set[K]:
        """Return the objects that are pending, or refused."""
        return {*self._pending, *self._refused}

    def first_refusal(self) -> tuple[K, str] | None:
        """Return the object with the oldest rejection, and the kernel's reason; None if none."""
        for key, refusal in self._refused.items():
            return key, refusal.reason
        return None

    def status(self, key: K) -> Status:
        """Return the state of one object, desired or not."""
        if self._is_same(self.applied.get(key), self._desired.get(key)):
            return Status.DONE
        return Status.ERROR if key in self._refused or (self.full and key in self._pending) else Status.PENDING

    def touch(self, keys: Iterable[K]) -> None:
        """Mark objects whose desired state may have changed. This cancels their retry backoff."""
        for key in keys:
            self._mark_pending(key)
            self._refused.pop(key, None)

    def complete(self) -> Iterator[int]:
        """Mark the desired state as complete, and queue all other objects for deletion.

        Yield the number of queued deletions after each slice of the table.
        """
        self.is_complete = True
        for keys in _split_slices(list(self.applied)):
            stale = [key for key in keys if key in self.applied and key not in self._desired]
            self.touch(stale)
            yield len(stale)

    def take(self, now: float, limit: int, urgent: Iterable[K] | None = None) -> dict[K, V | None]:
        """Return the next batch, in which None means a deletion. Pass it to :meth:`finish` later.

        A full table gets only deletions, until its backoff expires or an object is deleted.

        Args:
            limit: Maximum number of objects in the batch.
            urgent: If given, take only these pending objects, even if the table is full.
        """
        self._add_retries(now)
        removals_only = urgent is None and self.full and now < self._full_until
        candidates = self._removals if removals_only else self._pending
        batch: dict[K, V | None] = {}
        idle: list[K] = []
        self.has_more = False
        for key in candidates if urgent is None else dict.fromkeys(filter(self._pending.__contains__, urgent)):
            wanted = self._desired.get(key)
            if key in self._writing or (removals_only and wanted is not None):
                continue
            if len(batch) >= limit or len(idle) >= SLICE_SIZE:
                self.has_more = True
                break
            if self._is_same(self.applied.get(key), wanted):
                idle.append(key)
            else:
                batch[key] = wanted
        for key in (*idle, *batch):
            del self._pending[key]
            self._removals.pop(key, None)
        for key in idle:
            self._refused.pop(key, None)
            if key in self.applied and self.applied[key] == (same := self._desired[key]):
                del self.applied[key]  # to share the memory of key and value with desired state
                self.applied[key] = same
        if not self._pending:
            self._pending.clear()  # frees the hash table
        self._writing.update(batch)  # in place: "|= batch.keys()" copies the whole set
        if self._touched is not None:
            self._touched.update(batch)
        if not (batch or self._pending):
            self.full = ""
        return batch

    def finish(self, batch: Mapping[K, V | None], result: WriteResult[K], now: float) -> None:
        """Record the result of writing a batch that :meth:`take` returned."""
        self._writing -= batch.keys()
        removed = False
        for key, value in batch.items():
            if key in result.refused:
                self._record_refusal(key, result.refused[key], now)
            elif key in result.left:
                self._mark_pending(key)
            elif value is None:
                removed = self.applied.pop(key, None) is not None or removed
                self._refused.pop(key, None)
            else:
                self.applied[key] = value
                self._refused.pop(key, None)
        self.failures += len(result.refused) + bool(result.full)
        if result.full:
            self.full, self._full_until = result.full, now + self._full_backoff.next_seconds()
        elif removed:
            self._full_until = now
        if not result.full and any(value is not None for value in batch.values()):
            self.full = ""
            self._full_backoff.reset()

    def next_retry(self) -> float | None:
        """Return the time of the next retry; None if nothing waits for one."""
        times = [self._full_until] if self.full and self._pending else []
        while self._retries and not self._is_due(*self._retries[0]):
            heappop(self._retries)
        times += [at for at, _, _ in self._retries[:1]]
        return min(times, default=None)

    def begin_check(self) -> None:
        """Start a drift check, before reading the table. Objects written during it are skipped."""
        self._touched = set(self._writing)

    def compare(self, found: Mapping[K, V]) -> Iterator[Differences[K, V]]:
        """Record the table's actual contents, and queue the objects that need repair.

        Objects written since :meth:`begin_check` are left to the next check. Until the desired
        state is complete, undesired objects of a previous process are left as they were found.

        Yields:
            For each slice, object -> (found, applied) where the two differ. None means missing.
        """
        for keys in _split_slices(list(self.applied)):
            yield self._compare(found, keys)
        for keys in _split_slices(found):
            yield self._compare(found, [key for key in keys if key not in self.applied])
        self._touched = None

    def _compare(self, found: Mapping[K, V], keys: Iterable[K]) -> Differences[K, V]:
        differences = {
            key: (found.get(key), self.applied.get(key))
            for key in keys
            if key not in (self._touched or ()) and not self._is_same(found.get(key), self.applied.get(key))
        }
        for key, (present, _) in differences.items():
            if present is None:
                del self.applied[key]
            else:
                self.applied[key] = present
        self.touch(
            key
            for key, (_, applied) in differences.items()
            if self.is_complete or applied is None or key in self._desired
        )
        return differences

    def _mark_pending(self, key: K) -> None:
        """Mark an object as pending."""
        self._pending[key] = None
        if key in self._desired:
            self._removals.pop(key, None)
        else:
            self._removals[key] = None

    def _add_retries(self, now: float) -> None:
        """Mark rejected objects as pending if their retry is due."""
        while self._retries and self._retries[0][0] <= now:
            retry = heappop(self._retries)
            if self._is_due(*retry):
                self._refused[retry[2]].retry_at = RETRYING
                self._mark_pending(retry[2])

    def _is_due(self, at: float, _number: int, key: K) -> bool:
        """Return True if a heap entry belongs to its object's latest rejection."""
        return key in self._refused and self._refused[key].retry_at == at

    def _record_refusal(self, key: K, reason: str, now: float) -> None:
        refusal = self._refused.pop(key, None) or _Refusal(reason, self._new_backoff(), now)
        refusal.reason, refusal.retry_at = reason, now + refusal.backoff.next_seconds()
        self._refused[key] = refusal
        heappush(self._retries, (refusal.retry_at, next(self._numbers), key))

    def _is_same(self, present: V | None, wanted: V | None) -> bool:
        if present is None or wanted is None:
            return present is wanted
        return self._matches(present, wanted)


def _split_slices(keys: Iterable[K]) -> Iterator[list[K]]:
    """Yield the keys in lists of at most SLICE."""
    rest = iter(keys)
    while some := list(islice(rest, SLICE_SIZE)):
        yield some
