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
    """An agent has used this etcd. After a loss, it tells a restored etcd from an empty one. The
    name is the Unix time of the cluster's first use; release 0.4 wrote none.
    """
    STORED = "stored"
    """The name is ``<kind>/<count>``: etcd has that many objects that users applied directly."""
    REMEMBERED = "remembered"
    """The name is a mark ``stored/...`` or ``used/...`` from before the loss."""
    HELD = "held"
    """etcd has lost data, so agents get no snapshots."""
    WITNESS = "witness"
    """The named node's agent has revealed the loss, so it knows what etcd had."""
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


def is_note(name: str) -> bool:
    """Return True if an entry in an agent's list is one of :attr:`Marks.notes`, not a source."""
    return name.startswith((f"{Step.STORED}/", f"{Step.USED}/"))


def start_id(service: str) -> str:
    """Return a new name for the mark of a start."""
    return f"{service}-{secrets.token_hex(6)}"


def mark_key(keys: Keys, service: str, step: Step, name: str = "") -> str:
    """Return the etcd key of a mark."""
    return f"{keys.history(service)}/{step}{name and '/'}{name}"


def put_mark(keys: Keys, service: str, history: int, step: Step, name: str = "") -> Op:
    """Return the operation that writes a mark."""
    return put(mark_key(keys, service, step, name), str(history).encode())


def _read_number(text: str) -> int:
    return int(text) if text.isdecimal() and len(text) < 19 else 0


def _read_counts(names: Iterable[str]) -> dict[str, int]:
    """Return the highest count of each kind."""
    parts = (name.rpartition("/") for name in names)
    return dict(sorted((kind, _read_number(count)) for kind, _, count in parts))


class Marks:
    """The marks at one revision of etcd."""

    def __init__(self, keys: Keys, records: Iterable[Record] = ()) -> None:
        self.records = {each.key: each for each in records}
        self._marks = sorted(self._read(keys))
        self.history = max((each.history for each in self._marks), default=0)
        self._current = {(mark.step, mark.name): mark.revision for mark in self._marks if mark.history == self.history}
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

    def names_of(self, step: Step) -> list[str]:
        """Return the names of a step's marks in the current history."""
        return [name for each, name in self._current if each == step]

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

    @cached_property
    def notes(self) -> tuple[str, ...]:
        """The marks that agents and ipam remember beside the sources, as ``<step>/<name>``."""
        names = [each.name for each in self._marks if each.step == Step.STORED]
        counts = _read_counts(names + (self._remembered(Step.STORED) if self.is_before(Step.RELEASED) else []))
        used = () if self.first_use is None else (f"{Step.USED}/{self.first_use}",)
        return *(f"{Step.STORED}/{kind}/{count}" for kind, count in sorted(counts.items())), *used

    @cached_property
    def first_use(self) -> int | None:
        """The earliest first use that etcd has, or that was remembered in this history."""
        names = [each.name for each in self._marks if each.step == Step.USED] + self._remembered(Step.USED)
        return min(map(_read_number, names), default=None)

    @property
    def is_original(self) -> bool:
        """Whether etcd descends from the one that the agents first used, as a backup does.

        An empty etcd does not, even if a new agent has used it before another revealed the loss.
        """
        return any(each.step == Step.USED and _read_number(each.name) == self.first_use for each in self._marks)

    def list_missing(self) -> Iterator[tuple[str, int, int]]:
        """Yield each kind that lacks applied objects, with its current and its previous count."""
        stored = _read_counts(self.names_of(Step.STORED))
        for kind, count in sorted(_read_counts(self._remembered(Step.STORED)).items()):
            if stored.get(kind, 0) < count:
                yield kind, stored.get(kind, 0), count

    def _remembered(self, step: Step) -> list[str]:
        notes = (name.partition("/") for name in self.names_of(Step.REMEMBERED))
        return [name for each, _, name in notes if each == step]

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
