"""Chooses the history entries and recorded flows that the saved state has space for. No I/O.

They are saved in the form in which a new etcd needs them, so writing them back is a plain copy.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from cilia.contracts.ids import REVISIONS
from cilia.contracts.keys import Keys, RecordSummary
from cilia.contracts.saved_state import earlier_flows
from cilia.store.kvstore import Event, Record
from cilia.store.replica.history import entry_number, portable_entry

Differences = dict[str, bytes | None]


class _Kept(NamedTuple):
    number: int
    key: str
    size_bytes: int


class RecentHistory:
    """The newest entries of one history. There is no hole, because a rollback undoes each entry.

    Args:
        history: The number of etcd's current history, which begins the numbers of its entries.
    """

    def __init__(self, history: int, max_bytes: int) -> None:
        self._base, self._free_bytes = history * REVISIONS, max_bytes
        self._kept: dict[str, _Kept] = {}
        self._dropped = -1
        """Number of the newest entry that did not fit."""

    def apply(self, events: Iterable[Event]) -> Differences:
        """Return the changes of the saved state that follow from changes of the entries."""
        found = Differences()
        for event in events:
            self._forget(event.key, found)
            if event.removed:
                continue
            key, value = portable_entry(event.key, event.record.value, self._base + event.revision % REVISIONS)
            if (number := entry_number(key)) > self._dropped:
                self._kept[event.key], found[key] = _Kept(number, key, len(key) + len(value)), value
                self._free_bytes -= len(key) + len(value)
            while self._free_bytes < 0:
                oldest = min(self._kept, key=self._kept.__getitem__)
                self._dropped = self._kept[oldest].number
                self._forget(oldest, found)
        return found

    def _forget(self, key: str, found: Differences) -> None:
        if kept := self._kept.pop(key, None):
            found[kept.key] = None
            self._free_bytes += kept.size_bytes


class RecentFlows:
    """The newest chunks of the recorded flows, under the keys from which the recorder merges."""

    def __init__(self, keys: Keys, max_bytes: int) -> None:
        self._earlier, self._max_bytes = earlier_flows(keys), max_bytes
        self._hashes: dict[str, int] = {}

    def replace(self, records: Iterable[Record], now_ns: int) -> Differences:
        """Return the changes of the saved state that follow from all records of the recorder."""
        wanted = self._choose({each.key: each.value for each in records}, now_ns)
        old, self._hashes = self._hashes, {key: hash(value) for key, value in wanted.items()}
        changed = {key: value for key, value in wanted.items() if old.get(key) != hash(value)}
        return {**dict.fromkeys(old.keys() - wanted.keys()), **changed}

    def _choose(self, records: Mapping[str, bytes], now_ns: int) -> dict[str, bytes]:
        summary = self._earlier + "summary"
        is_unmerged = summary in records  # the flows of the last rebuild are more than the new ones
        chunks = {
            self._earlier + key.rpartition("/")[2]: value
            for key, value in records.items()
            if key.startswith(self._earlier) == is_unmerged
        }
        chosen, free_bytes = {summary: chunks.pop(summary, b"")}, self._max_bytes
        for key in sorted(chunks, reverse=True):  # a key begins with its time
            if (free_bytes := free_bytes - len(chunks[key])) < 0:
                break
            chosen[key] = chunks[key]
        if len(chosen) <= len(chunks) or not chosen[summary]:  # an incomplete record claims no start
            chosen[summary] = msgspec.json.encode(RecordSummary(now_ns))
        return chosen if len(chosen) > 1 else {}
