"""Rewrites live state, such as nodes and endpoints, from memory after an etcd restore."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Final, NamedTuple

from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.store.kvstore import Etcd, Record, Txn, absent, delete, put, unchanged
from cilia.store.kvstore.client import LARGE_READ_RETRIES

log = logging.getLogger(__name__)

MAX_ATTEMPTS: Final = 5
"""Maximum number of attempts. An attempt only fails if another writer changes the same rows."""
KEYS_PER_TXN: Final = 50
MAX_CONCURRENT_TXNS: Final = 20


@dataclass(frozen=True, slots=True)
class LiveRows:
    """The rows under some etcd prefixes that must survive a restore from a backup.

    Attributes:
        rows: Returns the values by key, from the component's cache. Large sets should be returned
            as lazy pairs; the cache does not change while they are read.
    """

    prefixes: tuple[str, ...]
    rows: Callable[[], Mapping[str, bytes] | Iterable[tuple[str, bytes]]]


class RowWrite(NamedTuple):
    """A write, or a deletion (None), if the key is still at ``revision`` (0 means absent)."""

    key: str
    value: bytes | None
    revision: int


def plan_writes(rows: Mapping[str, bytes], records: Iterable[Record]) -> list[RowWrite]:
    """Return the writes and deletions that make ``records`` equal to ``rows``."""
    found = {record.key: record for record in records}
    steps = [RowWrite(key, None, record.mod_revision) for key, record in found.items() if key not in rows]
    for key, value in rows.items():
        record = found.get(key)
        if record is None or record.value != value:
            steps.append(RowWrite(key, value, record.mod_revision if record else 0))
    return steps


async def restore_rows(etcd: Etcd, live_rows: LiveRows) -> None:
    """Write the rows that are missing or different in a restored etcd, and delete surplus rows.

    Rows that conflict with other writers in every attempt are left to those writers.

    Raises:
        Unavailable: etcd does not respond. Some rows may have been written.
    """
    for _ in range(MAX_ATTEMPTS):
        steps, is_complete = await _plan_pages(etcd, live_rows), True
        log.warning(
            "etcd was restored from a backup; writing %d keys under %s back from memory",
            len(steps),
            ", ".join(live_rows.prefixes),
        )
        starts = range(0, len(steps), KEYS_PER_TXN)
        for first in range(0, len(starts), MAX_CONCURRENT_TXNS):
            parts = (steps[at : at + KEYS_PER_TXN] for at in starts[first : first + MAX_CONCURRENT_TXNS])
            outcomes = await asyncio.gather(*(etcd.txn(_build_transaction(part)) for part in parts))
            is_complete &= all(outcome.succeeded for outcome in outcomes)
        if is_complete:
            return


async def _plan_pages(etcd: Etcd, live_rows: LiveRows) -> list[RowWrite]:
    """Plan page by page. Deletions come first, so that no address has two owners in between."""
    rows, unseen, time_slice = live_rows.rows(), SplitDict[str, bytes](), TimeSlice()
    for key, value in rows.items() if isinstance(rows, Mapping) else rows:
        unseen[key] = value
        await time_slice.maybe_yield()
    deletions, found = list[RowWrite](), SplitDict[str, int]()
    for prefix in live_rows.prefixes:
        async for page, _ in etcd.pages(prefix, retries=LARGE_READ_RETRIES):
            for step in plan_writes({each.key: unseen.pop(each.key) for each in page if each.key in unseen}, page):
                if step.value is None:
                    deletions.append(step)
                else:
                    unseen[step.key], found[step.key] = step.value, step.revision
    writes: dict[str, list[RowWrite]] = {prefix: [] for prefix in (*live_rows.prefixes, "")}
    for key in unseen:  # in the order of the prefixes, so that an identity precedes its endpoints
        writes[next(filter(key.startswith, writes))].append(RowWrite(key, unseen.pop(key), found.take(key) or 0))
        await time_slice.maybe_yield()
    return list(chain(deletions, *writes.values()))


def _build_transaction(steps: Iterable[RowWrite]) -> Txn:
    part = tuple(steps)
    conditions = [unchanged(step.key, step.revision) if step.revision else absent(step.key) for step in part]
    return Txn(conditions, [delete(step.key) if step.value is None else put(step.key, step.value) for step in part])
