"""Copies a map's entries into its replacement, which has a different layout or size.

The BPF programs keep writing to conntrack tables, LRU maps and per-CPU maps during the copy, so a
second pass picks up their changes. Only the agent writes the other maps.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Final

from cilia.abi.kinds import LRU, TRANSIENT
from cilia.kernel.datapath.conversion import DoesNotFit, Field, fields_of, plan_conversion
from cilia.kernel.datapath.errors import CannotMigrate, MapFull
from cilia.kernel.datapath.map_info import align8
from cilia.kernel.datapath.map_types import Types
from cilia.kernel.datapath.raw_map import RawMap

COUNTER_FIELDS: Final = frozenset({"packets", "bytes"})
"""Counter fields. If the old and the new programs both saw a flow, their counts are added."""
FLAG_FIELDS: Final = frozenset({"tcp_flags"})
"""Flag fields. If the old and the new programs both saw a flow, their flags are ORed."""
MERGE_ATTEMPTS: Final = 4
"""Limits the merges of one entry, because a busy flow changes during every attempt."""


class Transfer:
    """Copies entries from an old map to a new map. The caller closes both maps."""

    def __init__(self, old: RawMap, new: RawMap, old_types: Types, new_types: Types) -> None:
        """Compare the layouts.

        Raises:
            CannotMigrate: Only one of the two has a value per CPU.
        """
        self.name = new.name
        self._old, self._new = old, new
        self._is_per_cpu = new.info.is_per_cpu
        if old.info.is_per_cpu is not self._is_per_cpu:
            raise CannotMigrate(self.name, f"cannot convert map type {old.info.kind} to {new.info.kind}")
        self._key = plan_conversion(old_types[0], new_types[0])
        self._value = plan_conversion(old_types[1], new_types[1])
        self._is_lossy = new.info.kind in LRU or old.info.kind in LRU
        self._is_transient = new.info.kind in TRANSIENT
        fields = tuple(fields_of(new_types[1]))
        self._added = tuple(field for field in fields if _leaf_name(field) in COUNTER_FIELDS)
        self._ored = tuple(field for field in fields if _leaf_name(field) in FLAG_FIELDS)
        self._copied: dict[bytes, bytes] = {}

    def copy(self) -> int:
        """Copy all entries, and return the number copied.

        In conntrack tables and LRU maps, entries that do not fit are skipped without an error.

        Raises:
            CannotMigrate: A value does not fit into the new layout.
            MapFull: The new map is too small.
        """
        if self._is_transient:
            return 0
        keys, values = bytearray(), bytearray()
        count = 0
        for key, value in self._entries():
            if self._is_live:
                self._copied[key] = value
            converted = self._convert_entry(key, value)
            if converted:
                keys += converted[0]
                values += converted[1]
                count += 1
        if self._is_lossy:
            return self._write_what_fits(keys, values, min(count, self._new.info.max_entries))
        self._new.update_packed(keys, values, count)
        return count

    def catch_up(self) -> int:
        """Copy the entries that changed in the old map since the last pass. Return their number.

        The merge is not atomic, so a BPF program's simultaneous update of the new entry may be
        lost. A conntrack table recovers it, unless the flow changes during every attempt or on
        another CPU during the swap.
        """
        if not self._is_live or self._is_transient:
            return 0
        changed = 0
        for key, value in self._entries():
            before = self._copied.get(key)
            if before == value:
                continue
            converted = self._convert_entry(key, value)
            if converted:
                earlier = self._convert_entry(key, before) if before else None
                with self._ignore_full():
                    self._merge_entry(*converted, earlier[1] if earlier else None)
                    changed += 1
            self._copied[key] = value
        return changed

    def insert_missing(self) -> int:
        """Copy the entries that an interrupted migration left out. Return their number."""
        if self._is_transient or self._is_per_cpu:
            return 0
        missing = 0
        for key, value in self._entries():
            converted = self._convert_entry(key, value)
            if converted and self._new.lookup_bytes(converted[0]) is None:
                with self._ignore_full():
                    self._new.update_bytes(*converted)
                    missing += 1
        return missing

    def _write_what_fits(self, keys: bytearray, values: bytearray, count: int) -> int:
        written = 0
        while True:
            try:
                self._new.update_packed(keys, values, count)
            except MapFull as full:
                written, passed = written + full.done, full.done + 1
                del keys[: passed * self._new.key_bytes], values[: passed * self._new.element_bytes]
                count -= passed
            else:
                return written + count

    def _ignore_full(self) -> AbstractContextManager[None]:
        """Return a context that ignores MapFull if the map may lose entries."""
        return suppress(MapFull) if self._is_lossy else nullcontext()

    def _entries(self) -> Iterator[tuple[bytes, bytes]]:
        return ((bytes(key), bytes(value)) for key, value in self._old.pairs())

    @property
    def _is_live(self) -> bool:
        return self._is_lossy or self._is_per_cpu

    def _convert_entry(self, key: bytes, value: bytes) -> tuple[bytes, bytes] | None:
        try:
            return self._key(key), self._convert_per_cpu(value)
        except DoesNotFit as problem:
            if self._is_lossy:
                return None
            raise CannotMigrate(self.name, str(problem)) from problem

    def _convert_per_cpu(self, value: bytes) -> bytes:
        if not self._is_per_cpu:
            return self._value(value)
        old, new = self._value.old_size, self._value.new_size
        parts = (self._value(value[at : at + old]) for at in range(0, len(value), align8(old)))
        return b"".join(part.ljust(align8(new), b"\0") for part in parts)

    def _merge_entry(self, key: bytes, value: bytes, before: bytes | None) -> None:
        """Add the change from ``before`` to ``value`` to the new map's entry.

        The programs may write to that entry between its lookup and its replacement. Their change is
        then merged in the same way.
        """
        current = expected = self._new.lookup_bytes(key)
        for _ in range(MERGE_ATTEMPTS):
            merged = value if current is None or current == before else self._merged_entry(current, before, value)
            replaced = self._new.exchange_bytes(key, merged)
            if replaced is None or replaced == expected:
                return
            current, before, value, expected = replaced, expected, merged, merged

    def _merged_entry(self, current: bytes, before: bytes | None, value: bytes) -> bytes:
        size = align8(self._value.new_size) if self._is_per_cpu else len(value)
        before = before or bytes(len(value))
        parts = (slice(at, at + size) for at in range(0, len(value), size))
        return b"".join(self._merged_value(current[part], before[part], value[part]) for part in parts)

    def _merged_value(self, current: bytes, before: bytes, value: bytes) -> bytes:
        """Return the new map's value plus the counts and flags that the old programs have added."""
        out = bytearray(current)
        for field in self._added:
            field.put(out, (field.get(current) + field.get(value) - field.get(before)) % (1 << field.width))
        for field in self._ored:
            field.put(out, field.get(current) | field.get(value))
        return bytes(out)


def _leaf_name(field: Field) -> str:
    return field.path.rpartition(".")[2].partition("[")[0]
