"""Revision history of the objects that users apply, written in each change's own transaction.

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
from msgspec.structs import replace

from cilia.contracts.history import HistoryQuery, HistoryRow, PolicyHistory, PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.names import MAX_TEXT_LENGTH, TEXT_IN_WORDS, is_text
from cilia.contracts.tables import is_policy_called
from cilia.errors import Refused, Unavailable
from cilia.kvstore import Etcd, Op, Record, put

log = logging.getLogger(__name__)

MAX_REVISIONS: Final = 500
PRUNE_SECONDS: Final = 60.0
_DECODER: Final = msgspec.json.Decoder(PolicyRevision)


class HistoryTooShort(Refused):
    """A revision lies before the history that is kept."""

    def __init__(self, noun: str, revision: int, oldest: int) -> None:
        kept = f"starts at revision {oldest}" if oldest else "is empty"
        text = f"the history of {noun} {kept}; revision {revision} is unknown"
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field="revision", value=str(revision)))


class HistoryDamaged(Refused):
    """A revision can't be read, so that nobody knows what it changed."""

    def __init__(self, revision: int) -> None:
        text = f"revision {revision} of the policy history is damaged, so the state before it is unknown"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="revision", value=str(revision)))


def check_text(field: str, text: str) -> None:
    """Refuse what is no name of a person, an owner or a file.

    Raises:
        Refused: Names the field.
    """
    if not is_text(text):
        raise Refused(Problem(ProblemCode.INVALID, f"{field} must be {TEXT_IN_WORDS}", field, text[:MAX_TEXT_LENGTH]))


def record_change(prefix: str, change: PolicyRevision) -> Op:
    """Return the operation that writes a revision down, for the transaction of its change.

    Nobody waits for anybody else: the key is new for each, and etcd's revision gives the order.
    """
    key = f"{prefix}{change.applied_ns:020}-{secrets.token_hex(4)}"
    return put(key, zlib.compress(msgspec.json.encode(change)))


@dataclass(frozen=True, slots=True)
class History:
    """Revisions that are kept, and the removal of old ones."""

    etcd: Etcd
    prefix: str

    @property
    def _noun(self) -> str:
        return self.prefix.split("/")[-2]

    async def read(self) -> list[HistoryRow]:
        """Return what is kept, the oldest first; a damaged revision says so, and has no steps."""
        return [_show_row(record) for record in reversed(await self._newest_first())]

    async def _newest_first(self, *, keys_only: bool = False) -> list[Record]:
        """Return what is kept, as it is stored: each may be megabytes when it is read."""
        records, _ = await self.etcd.range(self.prefix, keys_only=keys_only)
        return sorted(records, key=lambda record: (record.mod_revision, record.key), reverse=True)

    async def since(self, revision: Revision) -> list[HistoryRow]:
        """Return what came after ``revision``, the newest first, if that tells the state at it.

        Raises:
            HistoryTooShort: It doesn't reach back.
            HistoryDamaged: It does, but for a revision that can't be read.
        """
        records = await self._newest_first()
        oldest = records[-1].mod_revision if records else 0
        if not oldest or revision < oldest - 1:  # the oldest tells what was just before it
            raise HistoryTooShort(self._noun, revision, oldest)
        return [_read_row(record) for record in records if record.mod_revision > revision]

    async def list(self, query: HistoryQuery) -> PolicyHistory:
        """Answer the call ``history``.

        Raises:
            HistoryTooShort: The one revision that is asked for isn't there.
        """
        records = await self._newest_first()
        oldest = Revision(records[-1].mod_revision if records else 0)
        wanted = (record for record in records if query.revision in (0, record.mod_revision))
        rows = (row for row in map(_show_row, wanted) if _is_asked(query, row))
        found = tuple(islice(rows, max(query.limit, 1)))
        if query.revision and not found:
            raise HistoryTooShort(self._noun, query.revision, oldest)
        return PolicyHistory(tuple(map(_without_documents, found)) if query.brief else found, oldest)

    async def prune(self, keep: int = MAX_REVISIONS) -> int:
        """Remove the oldest revisions beyond ``keep``; returns how many."""
        surplus = (await self._newest_first(keys_only=True))[keep:]
        await self.etcd.delete_many([record.key for record in surplus])
        return len(surplus)

    async def prune_while(self, leading: Callable[[], bool]) -> None:
        """Keep the history bounded while this replica is the elected one; until cancelled.

        Two at once remove the same.
        """
        while True:
            await asyncio.sleep(PRUNE_SECONDS)
            try:
                if leading():
                    await self.prune()
            except Unavailable as error:
                log.warning("failed to prune the history of %s, will retry: %s", self._noun, error)


def _read_row(record: Record) -> HistoryRow:
    try:
        change = _DECODER.decode(zlib.decompress(record.value))
    except (zlib.error, msgspec.DecodeError) as error:
        raise HistoryDamaged(record.mod_revision) from error
    return HistoryRow(Revision(record.mod_revision), change)


def _show_row(record: Record) -> HistoryRow:
    try:
        return _read_row(record)
    except HistoryDamaged:
        applied = record.key.rpartition("/")[2].partition("-")[0]
        change = PolicyRevision("", int(applied) if applied.isdecimal() else 0, "damaged: it can't be read", ())
        return HistoryRow(Revision(record.mod_revision), change)


def _without_documents(row: HistoryRow) -> HistoryRow:
    steps = tuple(PolicyStep(step.key, "", "") for step in row.change.steps)
    return replace(row, change=replace(row.change, steps=steps))


def _is_asked(query: HistoryQuery, row: HistoryRow) -> bool:
    return not query.key or any(is_policy_called(step.key, query.key) for step in row.change.steps)
