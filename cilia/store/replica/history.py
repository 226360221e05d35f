"""Records the history of changes to the policies and Services that users apply.

Each history entry is written in the same etcd transaction as its change.

Entries are compressed, because they contain both the old and the new objects. The leader
periodically deletes all but the newest ``MAX_REVISIONS``.
"""

import asyncio
import logging
import secrets
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from cilia.contracts.history import HistoryQuery, HistoryRow, PolicyHistory, PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision, history_of
from cilia.contracts.kinds import KINDS, edition_of, kind_of
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.names import MAX_TEXT_LENGTH, TEXT_IN_WORDS, is_text
from cilia.contracts.tables import is_policy_called
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Etcd, Op, Record, put

log = logging.getLogger(__name__)

MAX_REVISIONS: Final = 500
PRUNE_SECONDS: Final = 60.0
GAP_SUFFIX: Final = "-gap"
"""Ends the key of an entry that sums up lost changes."""


class _Entry(PolicyRevision, frozen=True):
    """A stored revision."""

    later_steps: tuple[PolicyStep, ...] = ()
    """The steps of kinds with an edition. If an older release saw them, its ``policy rollback``
    would store them as unreadable policies, which deny all traffic.
    """


class HistoryTooShort(Refused):
    """The requested revision is not in the retained history."""

    def __init__(self, noun: str, revision: int, oldest: int) -> None:
        kept = f"starts at revision {oldest}" if oldest else "is empty"
        text = f"the history of {noun} {kept}; revision {revision} is unknown"
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field="revision", value=str(revision)))


class HistoryDamaged(Refused):
    """A history entry cannot be decoded, so the changes of its revision are unknown."""

    def __init__(self, revision: int) -> None:
        text = f"revision {revision} of the policy history is damaged, so the state before it is unknown"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="revision", value=str(revision)))


def check_text(field: str, text: str) -> None:
    """Validate a free-text field, such as an author, an owner or a file name.

    Raises:
        Refused: The text is invalid. The error names the field.
    """
    if not is_text(text):
        raise Refused(Problem(ProblemCode.INVALID, f"{field} must be {TEXT_IN_WORDS}", field, text[:MAX_TEXT_LENGTH]))


def record_change(prefix: str, change: PolicyRevision) -> Op:
    """Return the etcd operation that adds a history entry, for use in the change's transaction.

    Concurrent changes do not conflict, because each entry has a new key. Entries are ordered by
    their etcd revision.
    """
    key = f"{prefix}{change.applied_ns:020}-{secrets.token_hex(4)}"
    return put(key, encode_change(change))


def encode_change(change: PolicyRevision) -> bytes:
    """Return the value of a history entry."""
    if later := tuple(step for step in change.steps if edition_of(step.key)):
        steps = tuple(step for step in change.steps if not edition_of(step.key))
        change = _Entry(**asdict(change) | {"steps": steps, "later_steps": later})
    return zlib.compress(msgspec.json.encode(change))


def portable_entry(key: str, value: bytes, revision: int) -> tuple[str, bytes]:
    """Return an entry in a form that keeps its number when it is copied to another etcd.

    The value gets a prefix, so that an older release refuses to roll back past the entry.
    """
    return (key, value) if is_portable(key) else (f"{key}@{revision}", b"@" + value)


def is_portable(key: str) -> bool:
    """Return True if an entry was copied from another etcd."""
    return key.rpartition("@")[2].isdecimal()


def entry_number(key: str) -> int:
    """Return the revision in the key of a portable entry."""
    return int(key.rpartition("@")[2])


def with_own_number(record: Record) -> Record:
    """Return an entry with its original revision and value, also if it is portable."""
    if not is_portable(record.key):
        return record
    return Record(record.key, record.value[1:], record.create_revision, entry_number(record.key))


@dataclass(frozen=True, slots=True)
class History:
    """Reads and prunes the history entries under one etcd prefix."""

    etcd: Etcd
    prefix: str

    @property
    def _object_type(self) -> str:
        return self.prefix.split("/")[-2]

    async def read(self) -> list[HistoryRow]:
        """Return all entries, oldest first. A corrupt entry is marked as damaged and has no
        steps.
        """
        return [show_row(record) for record in reversed(await self._newest_first())]

    async def _newest_first(self, *, keys_only: bool = False) -> list[Record]:
        """Return the entries without decoding them, because a decoded entry can take megabytes."""
        records, _ = await self.etcd.range(self.prefix, keys_only=keys_only)
        return sorted(map(with_own_number, records), key=lambda record: (record.mod_revision, record.key), reverse=True)

    async def since(self, revision: Revision) -> list[HistoryRow]:
        """Return the entries after ``revision``, newest first, to reconstruct the state at it.

        Raises:
            HistoryTooShort: The history does not go back to ``revision``.
            HistoryDamaged: A required entry cannot be decoded.
        """
        records = await self._newest_first()
        oldest = records[-1].mod_revision if records else 0
        following = next((each for each in reversed(records) if each.mod_revision >= revision), None)
        is_lost = following is not None and _hides(following, revision)
        if not oldest or is_lost or revision < oldest - 1:  # an entry also has the previous objects
            raise HistoryTooShort(self._object_type, revision, oldest)
        return [_read_row(record) for record in records if record.mod_revision > revision]

    async def list(self, query: HistoryQuery) -> PolicyHistory:
        """Handle a ``history`` request.

        Raises:
            HistoryTooShort: The query names a revision that is not in the history.
        """
        records = await self._newest_first()
        oldest = Revision(records[-1].mod_revision if records else 0)
        wanted = (record for record in records if query.revision in (0, record.mod_revision))
        rows = (row for row in map(show_row, wanted) if _matches_query(query, row))
        found = tuple(islice(rows, max(query.limit, 1)))
        if query.revision and not found:
            raise HistoryTooShort(self._object_type, query.revision, oldest)
        return PolicyHistory(tuple(map(_without_documents, found)) if query.brief else found, oldest)

    async def prune(self, keep: int = MAX_REVISIONS) -> int:
        """Delete all but the newest ``keep`` entries, and return the number deleted."""
        surplus = (await self._newest_first(keys_only=True))[keep:]
        await self.etcd.delete_many([record.key for record in surplus])
        return len(surplus)

    async def prune_while_leader(self, leading: Callable[[], bool]) -> None:
        """Prune the history periodically while this replica is the leader, until cancelled.

        Two overlapping leaders are harmless, because both delete the same entries.
        """
        while True:
            await asyncio.sleep(PRUNE_SECONDS)
            try:
                if leading():
                    await self.prune()
            except Unavailable as error:
                log.warning(
                    "failed to delete old revisions from the history of %s, will retry: %s", self._object_type, error
                )


def _hides(following: Record, revision: int) -> bool:
    """Return True if a revision is among those before an entry that were lost with an etcd."""
    is_gap = following.key.rpartition("@")[0].endswith(GAP_SUFFIX) and following.mod_revision != revision
    return is_gap or history_of(following.mod_revision) != history_of(revision)


def _read_row(record: Record) -> HistoryRow:
    try:
        fields = asdict(msgspec.json.decode(zlib.decompress(record.value), type=_Entry))
    except (zlib.error, msgspec.DecodeError) as error:
        raise HistoryDamaged(record.mod_revision) from error
    fields["steps"] += tuple(step for step in fields.pop("later_steps") if kind_of(step.key) in KINDS)
    return HistoryRow(Revision(record.mod_revision), PolicyRevision(**fields))


def show_row(record: Record) -> HistoryRow:
    """Decode an entry. A corrupt entry is marked as damaged and has no steps."""
    try:
        return _read_row(record)
    except HistoryDamaged:
        applied = record.key.rpartition("/")[2].partition("-")[0]
        change = PolicyRevision("", int(applied) if applied.isdecimal() else 0, "damaged: it can't be read", ())
        return HistoryRow(Revision(record.mod_revision), change)


def _without_documents(row: HistoryRow) -> HistoryRow:
    steps = tuple(PolicyStep(step.key, "", "") for step in row.change.steps)
    return replace(row, change=replace(row.change, steps=steps))


def _matches_query(query: HistoryQuery, row: HistoryRow) -> bool:
    return not query.key or any(is_policy_called(step.key, query.key) for step in row.change.steps)
