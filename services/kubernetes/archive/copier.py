"""Copies one etcd prefix to the volume, after writing the copy of a lost etcd back."""

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.ids import REVISIONS
from cilia.contracts.keys import Keys, RecordSummary
from cilia.contracts.origins import is_imported
from cilia.contracts.saved_state import earlier_flows
from cilia.contracts.tables import PolicyObject
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Changes, Etcd, Record, Reset, replicate
from cilia.store.replica.history import (
    GAP_SUFFIX,
    encode_change,
    entry_number,
    is_portable,
    portable_entry,
    show_row,
    with_own_number,
)
from cilia.store.replica.marks import Marks, Step
from services.kubernetes.archive.volume import Origin, Volume

log = logging.getLogger(__name__)

CHECK_NS: Final = 60 * 10**9
"""Interval at which an unchanged copy is marked as current."""
MAX_GAP_NS: Final = 15 * 60 * 10**9
"""After a longer gap, the record of flows does not claim to reach back to its earlier start."""
GAP_MESSAGE: Final = "the sum of the changes whose history entries were lost with etcd"


@dataclass(frozen=True, slots=True)
class Copier:
    """Keeps the copy of the flows, or of the history of policies or Services."""

    etcd: Etcd
    keys: Keys
    prefix: str
    volume: Volume
    clock_ns: Callable[[], int] = time.time_ns

    async def run(self) -> None:
        """Copy until cancelled.

        Raises:
            Unavailable: etcd does not respond, is recovering, or was replaced.
        """
        marks = Marks(self.keys, (await self.etcd.range(self.keys.histories))[0])
        if marks.is_before(Step.RELEASED):  # the history's number may still change
            raise Unavailable("etcd", "its recovery has not ended")
        origin, copied = Origin(str(self.etcd.seen_cluster_id), marks.history, 0), self.volume.origin()
        if copied and copied.cluster_id != origin.cluster_id:
            await self._write_back(copied, marks)
        async with aclosing(replicate(self.etcd, self.prefix, (self.prefix,))) as steps:
            async for step in steps:
                if isinstance(step, Reset) or step.events or self.clock_ns() > origin.checked_ns + CHECK_NS:
                    origin = origin._replace(checked_ns=self.clock_ns())
                    await self._store(step, origin)

    async def _store(self, step: Reset | Changes, origin: Origin) -> None:
        documents, base = dict[str, str](), origin.history * REVISIONS
        if self.prefix == self.keys.policy_revisions:
            if isinstance(step, Reset):
                documents = await read_documents(self.etcd, self.keys, step.revision)
            else:
                added = (each.record for each in step.events if not each.removed and not is_portable(each.key))
                documents = {each.key: each.after for each in users_steps(added)}
        records = ((e.key, None if e.removed else e.record.value, base + e.revision % REVISIONS) for e in step.events)
        self.volume.update(origin, records, documents.items(), replaces_all=isinstance(step, Reset))

    async def _write_back(self, copied: Origin, marks: Marks) -> None:
        if marks.history <= copied.history:
            log.warning("replacing the volume's copy of %s, because it belongs to another installation", self.prefix)
        elif self.prefix == self.keys.flows:
            await self._write_flows(copied)
        elif marks.has_ever(Step.SAVED, str(self.etcd.seen_cluster_id)) or not await self._is_backup(copied):
            await self._write_history(copied, marks.history)

    async def _is_backup(self, copied: Origin) -> bool:
        """Return True if etcd has its own entries from before the loss. Keys begin with a time."""
        records, _ = await self.etcd.range(self.prefix, keys_only=True)
        return any(not is_portable(each.key) and each.key < self._gap_key(copied) for each in records)

    def _gap_key(self, copied: Origin) -> str:
        return f"{self.prefix}{copied.checked_ns:020}{GAP_SUFFIX}"

    async def _write_history(self, copied: Origin, history: int) -> None:
        """Write the newest entries first, so that a partly written history has no hole."""
        entries = [portable_entry(*each) for each in self.volume.records()]
        if self.prefix == self.keys.policy_revisions:
            newest = max((entry_number(key) for key, _ in entries), default=0)
            steps, number = await find_gap(self.etcd, self.keys, self.volume.documents(), newest, history)
            if steps:
                gap = PolicyRevision("cilia", copied.checked_ns, "gap", steps, GAP_MESSAGE)
                entries.append(portable_entry(self._gap_key(copied), encode_change(gap), number))
        await self.etcd.put_many(sorted(entries, key=lambda each: -entry_number(each[0])))
        log.info("wrote %d entries back to %s", len(entries), self.prefix)

    async def _write_flows(self, copied: Origin) -> None:
        """Leave the flows for the recorder, which merges them into its own."""
        prefix, found = earlier_flows(self.keys), await self.etcd.get(self.keys.flow_summary)
        chunks = {prefix + key.rpartition("/")[2]: value for key, value, _ in self.volume.records()}
        summary = chunks.pop(prefix + "summary", b"")
        current = RecordSummary(self.clock_ns())
        with suppress(msgspec.DecodeError):
            current = msgspec.json.decode(found.value if found else b"", type=RecordSummary)
        if not summary or current.since_ns > copied.checked_ns + MAX_GAP_NS:
            summary = msgspec.json.encode(current)
        await self.etcd.put_many([*chunks.items(), (prefix + "summary", summary)])
        log.info("wrote %d chunks of recorded flows back", len(chunks))


# Makes a copied policy history join the history of a rebuilt etcd.
#
# A rollback undoes one entry after the other, so a missing entry would give a wrong result.


async def read_documents(etcd: Etcd, keys: Keys, revision: int) -> dict[str, str]:
    """Return the policies of a revision that do not come from Kubernetes."""
    documents = {}
    for prefix in keys.policy_prefixes:
        async for records, _ in etcd.pages(prefix, revision=revision):
            for record in records:
                with suppress(msgspec.DecodeError, UnicodeDecodeError):  # the history has no text for it either
                    if not is_imported((row := msgspec.json.decode(record.value, type=PolicyObject)).author):
                        documents[keys.object_key(record.key)] = row.document
    return documents


def users_steps(entries: Iterable[Record]) -> Iterator[PolicyStep]:
    """Yield the changes that users have made."""
    for entry in entries:
        if not is_imported((change := show_row(entry).change).author):
            yield from change.steps


async def find_gap(
    etcd: Etcd, keys: Keys, copied: Mapping[str, str], newest: int, history: int
) -> tuple[tuple[PolicyStep, ...], int]:
    """Return the changes that lie between a copy and etcd's later entries, and their number.

    The later entries are etcd's own, and those of the saved state that the copy has missed.

    Args:
        copied: The policies as of the copy's ``newest`` entry.
    """
    records, revision = await etcd.range(keys.policy_revisions)
    later = [with_own_number(each) for each in records if not is_portable(each.key) or entry_number(each.key) > newest]
    later.sort(key=lambda each: (is_portable(each.key), -each.mod_revision))
    first = await read_documents(etcd, keys, revision) | {step.key: step.before for step in users_steps(later)}
    steps = (PolicyStep(key, copied.get(key, ""), first.get(key, "")) for key in sorted({*copied, *first}))
    number = min((each.mod_revision - 1 for each in later if is_portable(each.key)), default=history * REVISIONS + 1)
    return tuple(step for step in steps if step.before != step.after), number
