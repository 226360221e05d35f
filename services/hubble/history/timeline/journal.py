"""Buffers timeline changes before they are written, and tracks gap-free time spans. No I/O.

A span starts with a checkpoint of all rows and lasts while the tables are known to be current. It
ends whenever a change may have been missed, because a gap is better than a wrong answer.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from cilia.contracts.timeline import Span

State = Mapping[str, Mapping[Any, Any]]
"""Name of a table -> its rows by key."""

SILENCE_NS: Final = 3 * 10**9
"""Longest time within a span in which the tables were not seen to be current."""
MAX_CHANGES: Final = 100_000


class RowChange(NamedTuple):
    """Change of a row; None is its removal."""

    time_ns: int
    table: str
    key: object
    row: object


class Entry(NamedTuple):
    """Piece of a span; the first has the checkpoint."""

    span: Span
    checkpoint: State | None
    changes: list[RowChange]


class Journal:
    """Unwritten part of the present span."""

    def __init__(self, copy_state: Callable[[], State]) -> None:
        self._copy_state = copy_state
        self._entry: Entry | None = None
        self._confirmed_ns = 0

    @property
    def has_rows(self) -> bool:
        """A checkpoint or changes are waiting to be written."""
        return self._entry is not None and (self._entry.checkpoint is not None or bool(self._entry.changes))

    def add(self, change: RowChange) -> None:
        """Note a change; outside of a span the next checkpoint has it."""
        if self._entry is None:
            return
        changes = self._entry.changes
        if len(changes) >= MAX_CHANGES or change.time_ns < (changes[-1].time_ns if changes else self._confirmed_ns):
            self.interrupt()
        else:
            changes.append(change)

    def confirm(self, now_ns: int) -> None:
        """Note that the tables are current. After a silence only the second time counts: a process
        that has just woken doesn't know yet what it missed.
        """
        if not 0 <= now_ns - self._confirmed_ns <= SILENCE_NS:
            self.interrupt()
        elif self._entry is None:
            self._entry = Entry(Span(now_ns, now_ns), self._copy_state(), [])
        else:
            self._entry = self._entry._replace(span=Span(self._entry.span.since_ns, now_ns))
        self._confirmed_ns = now_ns

    def interrupt(self) -> None:
        """End the span with what was written of it."""
        self._entry = None

    def take(self) -> Entry | None:
        """Remove and return what is confirmed; who fails to write it must interrupt."""
        if self._entry is None:
            return None
        span, checkpoint, changes = self._entry
        self._entry = Entry(span, None, [each for each in changes if each.time_ns > span.until_ns])
        return Entry(span, checkpoint, [each for each in changes if each.time_ns <= span.until_ns])
