"""Reads the etcd keys in which components record the progress of a recovery. No I/O.

A *mark* is the key ``histories/<component>/<step>[/<name>]``. Its value is the number of the
history (:mod:`cilia.store.kvstore.history`) to which it applies, so the marks in a backup do not
count after its restore.
"""

import secrets
from collections.abc import Iterable, Iterator
from enum import StrEnum
from functools import cached_property
from typing import Final, NamedTuple

from cilia.contracts.ids import history_of
from cilia.contracts.keys import Keys
from cilia.contracts.recovery import Checkpoint
from cilia.store.kvstore import Op, Record, put

MAX_STARTS: Final = 8
"""Number of starts that are kept for each component."""


class Step(StrEnum):
    """What a mark records."""

    STARTED = "started"
    """A replica has started. The name is a random ID."""
    USED = "used"
    """An agent has used this etcd. After a loss, it tells a restored etcd from an empty one."""
    HELD = "held"
    """etcd has lost data, so agents get no snapshots."""
    REBUILT = "rebuilt"
    """The etcd cluster with the named ID has replaced another one (:mod:`~.rebuild`)."""
    SAVED = "saved"
    """The etcd cluster with the named ID was filled with the saved state."""
    REWRITTEN = "rewritten"
    """The named component has written its live state back from memory."""
    REGISTERED = "registered"
    """etcd has all nodes and endpoints, and lists all sources."""
    AWAITED = "awaited"
    """The named source exists, but has not been read."""
    READ = "read"
    RETIRED = "retired"
    """The named source no longer exists."""
    IMPORTED = "imported"
    """All sources have been read, except perhaps remote clusters."""
    SETTLED = "settled"
    """The prefixes and nodes that the imported objects select have their identities."""
    RELEASED = "released"
    """The recovery is complete."""


class _Mark(NamedTuple):
    revision: int
    step: str
    name: str
    history: int


def start_id(service: str) -> str:
    """Return a new name for the mark of a start."""
    return f"{service}-{secrets.token_hex(6)}"


def mark_key(keys: Keys, service: str, step: Step, name: str = "") -> str:
    """Return the etcd key of a mark."""
    return f"{keys.history(service)}/{step}{name and '/'}{name}"


def put_mark(keys: Keys, service: str, history: int, step: Step, name: str = "") -> Op:
    """Return the operation that writes a mark."""
    return put(mark_key(keys, service, step, name), str(history).encode())


class Marks:
    """The marks at one revision of etcd."""

    def __init__(self, keys: Keys, records: Iterable[Record] = ()) -> None:
        self.records = {each.key: each for each in records}
        self._marks = sorted(self._read(keys))
        self.history = max((each.history for each in self._marks), default=0)
        self._current = {(mark.step, mark.name): mark.revision for mark in self._marks if mark.history == self.history}
        self.was_used = any(each.step == Step.USED for each in self._marks)
        self._starts = [each for each in reversed(self._marks) if each.step == Step.STARTED]

    def _read(self, keys: Keys) -> Iterator[_Mark]:
        for key, record in self.records.items():
            step, _, name = key.removeprefix(keys.histories).partition("/")[2].partition("/")
            yield _Mark(record.mod_revision, step, name, int(record.value))

    def has(self, step: Step, name: str = "") -> bool:
        """Return True if a mark was written in the current history."""
        return (step, name) in self._current

    def has_ever(self, step: Step, name: str) -> bool:
        """Return True if a mark was written in any history."""
        return any(each.step == step and each.name == name for each in self._marks)

    def revision_of(self, step: Step, name: str) -> int:
        """Return the revision of a mark of the current history, or 0."""
        return self._current.get((step, name), 0)

    def is_before(self, step: Step, name: str = "") -> bool:
        """Return True during a recovery that has not reached a step."""
        return self.has(Step.HELD) and not self.has(Step.RELEASED) and not self.has(step, name)

    @cached_property
    def sources(self) -> tuple[str, ...]:
        """The names of the sources that exist."""
        latest = {each.name: each.step for each in self._marks if each.step in (Step.AWAITED, Step.READ, Step.RETIRED)}
        return tuple(sorted(name for name, step in latest.items() if step != Step.RETIRED))

    def start_before(self, revision: int) -> str:
        """Return the ID of the latest start at or before a revision, or an empty string."""
        return next((each.name for each in self._starts if each.revision <= revision), "")

    def has_checkpoint(self, checkpoint: Checkpoint, now: int) -> bool:
        """Return True if etcd, at revision ``now``, has a checkpoint or knows that it lost it."""
        revision, start = checkpoint
        if not revision or history_of(revision) != self.history:
            return history_of(revision) <= self.history
        if revision > now or self.start_before(revision) == start:
            return revision <= now
        component = start.partition("-")[0]
        later = sum(each.revision > revision and each.name.startswith(component) for each in self._starts)
        return later >= MAX_STARTS  # the checkpoint's start has been deleted
