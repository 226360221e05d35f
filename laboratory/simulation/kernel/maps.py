"""In-memory fakes of the data plane's BPF maps, with fault injection.

Only written entries use memory, so a hundred simulated nodes fit into one process.
"""

import errno
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from types import SimpleNamespace
from typing import Any, Final, Generic, Self, TypeVar, cast

from cilia.abi import maps
from cilia.abi.codec import Codec, MapLayout, RingLayout
from cilia.kernel.datapath.errors import MapError, MapFull
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.ring import DrainResult

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

CAPACITIES: Final = {
    layout.name: layout.max_entries for layout in vars(maps).values() if isinstance(layout, MapLayout | RingLayout)
}
WORD: Final = 1 << 32


class MemoryMap(Generic[K, V]):
    """A fake BPF map. The next ``refusals`` batch reads fail with EINTR."""

    def __init__(self, layout: MapLayout[K, V], capacity: int, written: Callable[[str], None] = lambda _: None) -> None:
        self._written = written
        self.layout = layout
        self.name = layout.name
        self.capacity = capacity
        self.held: dict[K, V] = {}
        self.refusals = 0
        self.between_batches: Callable[[], None] = lambda: None
        self.closed = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Count the call in ``closed``."""
        self.closed += 1

    @property
    def info(self) -> SimpleNamespace:
        """The fields of bpf_map_info that the agent reads."""
        return SimpleNamespace(max_entries=self.capacity)

    def update_packed(self, keys: bytes, values: bytes, count: int) -> int:
        """Set keys to their values, packed in a row."""
        entries = list(
            zip(self._unpacked(keys, self.layout.key), self._unpacked(values, self.layout.value), strict=True)
        )
        assert len(entries) == count
        return self.update_many(entries)

    def delete_packed(self, keys: bytes) -> int:
        """Remove keys, packed in a row."""
        return self.delete_many(self._unpacked(keys, self.layout.key))

    def _unpacked(self, data: bytes, codec: Codec[T]) -> list[T]:
        return [codec.unpack(data[at : at + codec.size]) for at in range(0, len(data), codec.size)]

    def lookup(self, key: K) -> V | None:
        """Return a key's value. In an LPM trie, only the exact prefix matches."""
        return self.held.get(key)

    def lookup_bytes(self, key: bytes) -> bytes | None:
        """Look up a packed key, and return the packed value."""
        value = self.lookup(self.layout.key.unpack(key))
        return None if value is None else self.layout.value.pack(value)

    def pairs(self) -> list[tuple[bytes, bytes]]:
        """Return all entries, packed."""
        return [(self.layout.key.pack(key), self.layout.value.pack(value)) for key, value in self.held.items()]

    def dump(self) -> tuple[bytes, bytes]:
        """Return all keys and all values, packed in a row."""
        return b"".join(map(self.layout.key.pack, self.held)), b"".join(map(self.layout.value.pack, self.held.values()))

    def keys(self) -> list[K]:
        """Return all keys."""
        return list(self.held)

    def items(self) -> list[tuple[K, V]]:
        """Return all entries."""
        return list(self.held.items())

    def digest(self) -> int:
        """Return the digest of the whole map."""
        return self.digest_of(self.held.items())

    def digest_of(self, entries: Iterable[tuple[K, V]]) -> int:
        """Return the sum of the entries' hashes. The real map uses a different hash function."""
        return sum(hash(each) % 1_000_003 for each in entries)

    def digest_packed(self, keys: bytes, values: bytes) -> int:
        """Return the digest of keys and values, packed in a row."""
        layout = self.layout
        return self.digest_of(zip(self._unpacked(keys, layout.key), self._unpacked(values, layout.value), strict=True))

    def batches(self, step: int = 128) -> Iterator[tuple[bytes, bytes]]:
        """Yield a snapshot of the entries in packed batches."""
        entries = list(self.held.items())
        for at in range(0, max(len(entries), 1), step):
            if self.refusals:
                self.refusals -= 1
                raise MapError(self.name, "read", errno.EINTR)
            some = entries[at : at + step]
            keys = b"".join(self.layout.key.pack(key) for key, _ in some)
            yield keys, b"".join(self.layout.value.pack(value) for _, value in some)
            self.between_batches()

    def update(self, key: K, value: V) -> None:
        """Set a key."""
        self.update_many([(key, value)])

    def update_many(self, entries: Iterable[tuple[K, V]]) -> int:
        """Set keys, and return their number. Raises MapFull."""
        done = 0
        for key, value in entries:
            if key not in self.held and len(self.held) >= self.capacity:
                raise MapFull(self.name, self.capacity, errno.E2BIG, key=self.layout.key.pack(key), done=done)
            if self.held.get(key) != value:
                self.held[key] = value
                self._written(self.name)
            done += 1
        return done

    def delete(self, key: K) -> bool:
        """Remove a key. Return True if it existed."""
        if self.held.pop(key, None) is None:
            return False
        self._written(self.name)
        return True

    def delete_unchanged(self, key: K, value: V) -> bool:
        """Remove ``key`` if it has this value. Return True if it was removed."""
        return self.lookup(key) == value and self.delete(key)

    def delete_many(self, keys: Iterable[K]) -> int:
        """Remove keys; return how many were there."""
        return sum(self.delete(key) for key in keys)


class MemoryArray:
    """A fake memory-mapped array, shared by all of its users. It stores only written values."""

    def __init__(self, layout: MapLayout[int, Any], count: int, written: Callable[[str], None]) -> None:
        self._written = written
        self._name = layout.name
        self._count = count
        self._stride_bytes = (layout.value.size + 7) & ~7
        self._words: dict[tuple[int, int], int] = {}
        self._sums: dict[tuple[range, int], int] = {}
        """Sums that were added to whole ranges, by range and offset."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing, because there is no resource to release."""

    def close(self) -> None:
        """Do nothing, because there is no resource to release."""

    def copy(self) -> bytes:
        """Return all elements as the kernel has them."""
        memory = bytearray(self._stride_bytes * self._count)
        for (index, offset), word in self._words.items():
            at = index * self._stride_bytes + offset
            memory[at : at + 8] = (int.from_bytes(memory[at : at + 8], "little") | word).to_bytes(8, "little")
        return bytes(memory)

    def nonzero_indexes(self) -> list[int]:
        """Return the elements that aren't zero."""
        return sorted({index for (index, _), word in self._words.items() if word})

    def load_u32(self, index: int, offset: int = 0) -> int:
        """Read an integer."""
        added = sum(value for (indexes, at), value in self._sums.items() if at == offset and index in indexes)
        return self._words.get((index, offset), 0) + added

    load_u64 = load_u32

    def store_u32(self, index: int, value: int, offset: int = 0) -> None:
        """Write a 32-bit value."""
        assert value < WORD
        self.store_u64(index, value, offset)

    def store_u64(self, index: int, value: int, offset: int = 0) -> None:
        """Write a 64-bit value."""
        self._words[index, offset] = value
        self._written(self._name)

    def add_u32(self, index: int, value: int = 1, offset: int = 0) -> int:
        """Add to a 32-bit value with wraparound, and return the sum."""
        self._words[index, offset] = (self._words.get((index, offset), 0) + value) % WORD
        return self._words[index, offset]

    def add_each_u32(self, indexes: range, value: int = 1, offset: int = 0) -> None:
        """Add to a 32-bit value in each element of a range."""
        self._sums[indexes, offset] = (self._sums.get((indexes, offset), 0) + value) % WORD


class MemoryRing:
    """A fake ring buffer of data plane events, oldest first."""

    def __init__(self, record_size: int, limit: int, size_bytes: int) -> None:
        self.record_size = record_size
        self.size_bytes = size_bytes
        self._limit = limit
        self.records: deque[bytes] = deque()

    def fileno(self) -> int:
        """Return a shared descriptor that is never readable. The reader also polls on a timer."""
        return _silent_descriptor()

    @property
    def pending_bytes(self) -> int:
        """Size of the records that wait."""
        return len(self.records) * self.record_size

    def drain(self) -> DrainResult:
        """Take records, at most the limit."""
        taken = [self.records.popleft() for _ in range(min(self._limit, len(self.records)))]
        return DrainResult(memoryview(b"".join(taken)), len(taken), 0, 0, len(self.records))

    def close(self) -> None:
        """Do nothing, because there is no resource to release."""


@cache
def _silent_descriptor() -> int:
    return os.eventfd(0)


class MemoryObjects:
    """Loaded data plane whose maps are in memory; a map that is opened twice is one map.

    Args:
        capacities: Map -> entries, instead of the object's own.

    Attributes:
        clock: Coarse clock of the programs, in ticks.
        written: Called with the name of a map after each change, as soon as a packet would see it.
    """

    def __init__(self, **capacities: int) -> None:
        self.clock: Callable[[], int] = lambda: 0
        self.written: Callable[[str], None] = lambda _: None
        self._capacities = CAPACITIES | capacities
        self._maps: dict[str, MemoryMap[Any, Any]] = {}
        self._arrays: dict[str, MemoryArray] = {}
        self._rings: dict[str, MemoryRing] = {}

    @property
    def loaded(self) -> LoadedObject:
        """This object, cast to the type that the agent expects."""
        return cast(LoadedObject, self)

    def map(self, layout: MapLayout[K, V]) -> MemoryMap[K, V]:
        """Return a map."""
        if layout.name not in self._maps:
            self._maps[layout.name] = MemoryMap(layout, self.max_entries(layout.name), self._note)
        return self._maps[layout.name]

    per_cpu_map = map

    def _note(self, name: str) -> None:
        self.written(name)

    def array(self, layout: MapLayout[int, Any]) -> MemoryArray:
        """Return the memory of an array."""
        if layout.name not in self._arrays:
            self._arrays[layout.name] = MemoryArray(layout, self.max_entries(layout.name), self._note)
        return self._arrays[layout.name]

    def ring(self, layout: RingLayout, *, record_size: int, limit: int) -> MemoryRing:
        """Return the ring of events."""
        if layout.name not in self._rings:
            self._rings[layout.name] = MemoryRing(record_size, limit, self.max_entries(layout.name))
        return self._rings[layout.name]

    def max_entries(self, name: str) -> int:
        """Return the capacity of a map."""
        return self._capacities[name]

    def program(self, name: str) -> SimpleNamespace:
        """Return the program that reads the clock, which is the only one simulated."""
        assert name == "read_clock"
        return SimpleNamespace(test_run=lambda _frame: SimpleNamespace(retval=self.clock()))

    def close(self) -> None:
        """Do nothing, because pinned maps survive the agent."""
