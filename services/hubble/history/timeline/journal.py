"""Buffers changes of policies, endpoints and other cluster state for the on-disk history. No I/O.

It also tracks the periods that were recorded without a gap (*spans*). A span starts with a full
copy of the state, and lasts while this replica is known to be up to date. The span ends whenever a
change may have been missed, because a gap is better than a wrong answer.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from cilia.contracts.timeline import Span

State = Mapping[str, Mapping[Any, Any]]
"""Name of a table -> its rows by key."""

SILENCE_NS: Final = 3 * 10**9
"""Maximum time between two confirmations that the tables are current. A longer time ends the
span.
"""
MAX_CHANGES: Final = 100_000


class RowChange(NamedTuple):
    """A change of a row. ``row`` is None if the row was deleted."""

    time_ns: int
    table: str
    key: object
    row: object


class Entry(NamedTuple):
    """A part of a span to write. Only the first part has a checkpoint."""

    span: Span
    checkpoint: State | None
    changes: list[RowChange]


class Journal:
    """The part of the current span that is not written yet."""

    def __init__(self, copy_state: Callable[[], State]) -> None:
        self._copy_state = copy_state
        self._entry: Entry | None = None
        self._confirmed_ns = 0

    @property
    def has_rows(self) -> bool:
        """A checkpoint or changes are waiting to be written."""
        return self._entry is not None and (self._entry.checkpoint is not None or bool(self._entry.changes))

    def add(self, change: RowChange) -> None:
        """Record a change. Outside a span it is ignored, because the next checkpoint includes
        it.
        """
        if self._entry is None:
            return
        changes = self._entry.changes
        if len(changes) >= MAX_CHANGES or change.time_ns < (changes[-1].time_ns if changes else self._confirmed_ns):
            self.interrupt()
        else:
            changes.append(change)

    def confirm(self, now_ns: int) -> None:
        """Record that the tables are current.

        After a stall, only the second confirmation starts a span, because a process that has just
        resumed does not know yet what it has missed.
        """
        if not 0 <= now_ns - self._confirmed_ns <= SILENCE_NS:
            self.interrupt()
        elif self._entry is None:
            self._entry = Entry(Span(now_ns, now_ns), self._copy_state(), [])
        else:
            self._entry = self._entry._replace(span=Span(self._entry.span.since_ns, now_ns))
        self._confirmed_ns = now_ns

    def interrupt(self) -> None:
        """End the span at its last written entry."""
        self._entry = None

    def take(self) -> Entry | None:
        """Remove and return the confirmed changes. If writing them fails, call
        :meth:`interrupt`.
        """
        if self._entry is None:
            return None
        span, checkpoint, changes = self._entry
        self._entry = Entry(span, None, [each for each in changes if each.time_ns > span.until_ns])
        return Entry(span, checkpoint, [each for each in changes if each.time_ns <= span.until_ns])
