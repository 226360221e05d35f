"""Accesses Cilia's conntrack tables from user space, with the interface of a hash map.

A table consists of two BPF arrays (bpf/maps/table.h): NAME stores the entries in slots, and
NAME_index is the hash index. bpf/README.md explains why a kernel hash map is not used.
"""

import errno
import secrets
from collections.abc import Iterator
from itertools import count
from math import gcd
from pathlib import Path
from typing import Any, ClassVar, Final, Self
from weakref import WeakValueDictionary, finalize

from cilia.abi.codec import K, MapLayout, V
from cilia.abi.enums import TableLimit
from cilia.abi.kinds import INDEX, MapKind
from cilia.abi.structs import TABLE_HEADER, TABLE_LINE, TableHeader
from cilia.kernel.datapath.descriptor import Descriptor, ffi, get_pinned, lib
from cilia.kernel.datapath.errors import KernelError, MapError, MapFull
from cilia.kernel.datapath.layout import Struct
from cilia.kernel.datapath.map_info import map_info, possible_cpus
from cilia.kernel.datapath.map_types import Types, types_of_map
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.raw_map import DUMP_BATCH_SIZE, RawMap

WORD_BITS: Final = 64
WORDS_PER_LINE: Final = TABLE_LINE.size * 8 // WORD_BITS
SECRET_WORDS: Final = 10
HALF_HASH: Final = 1 << 32
GOLDEN_RATIO: Final = 0.618
"""Stride of the search for free slots, as a fraction of the bitmap. The golden ratio spreads
successive positions most evenly.
"""


def plan_index(slots: int, *, uses_hash_v2: bool = False) -> TableHeader:
    """Return the header of an index for ``slots`` slots, with a fresh secret.

    Args:
        uses_hash_v2: The table is for programs of format version 2 (bpf/maps/table.h).
    """
    sets, words = -(-slots // TableLimit.SLOTS_PER_SET), -(-slots // WORD_BITS)
    stride = next(each for each in count(int(words * GOLDEN_RATIO)) if gcd(each, words) == 1)
    secret = tuple(secrets.randbits(32) for _ in range(SECRET_WORDS))
    first_bits, step = 1 + sets, -(-HALF_HASH // (2 * sets)) if uses_hash_v2 else 0
    return TableHeader(secret, sets, words, stride, first_bits, first_bits + -(-words // WORDS_PER_LINE), step)


def index_lines(header: TableHeader) -> int:
    """Return the number of elements (cache lines) of an index array."""
    return header.first_hand + possible_cpus()


def read_header(pin: Path) -> TableHeader | None:
    """Return the header of a pinned index, or None if the pin or the header does not exist yet."""
    if not pin.exists():
        return None
    header = _Index.of(get_pinned(pin)).header
    return header if header.sets else None


def write_header(fd: int, header: TableHeader, slots: int) -> None:
    """Initialise an index unless it already has a header. Closes ``fd``."""
    index = _Index.of(fd)
    if index.header.sets:
        return
    lines, beyond = ffi.buffer(index.memory, index.size), -1 << (slots - 1) % WORD_BITS + 1
    bits = memoryview(lines)[header.first_bits * TABLE_LINE.size :].cast("Q")
    bits[header.words - 1] = beyond % (1 << WORD_BITS)
    lines[: TABLE_HEADER.size] = header.pack()


class _Index:
    """The memory mapping of an index array. It is unmapped when the last reference is dropped."""

    _mapped: ClassVar["WeakValueDictionary[int, _Index]"] = WeakValueDictionary()

    def __init__(self, fd: int, size: int) -> None:
        self.size = size
        self.memory: Any = lib.cilia_map_memory(fd, size)
        if self.memory == ffi.NULL:
            raise KernelError("mmap the hash index of a conntrack table", ffi.errno)
        finalize(self, lib.cilia_unmap_memory, self.memory, size)

    @classmethod
    def of(cls, fd: int) -> "_Index":
        """Return the mapping of an index, and close ``fd``.

        Mappings are shared, because each one would count towards the process's resident memory.
        """
        with Descriptor(fd):
            info = map_info(fd)
            index = cls._mapped.get(info.id) or cls(fd, info.max_entries * TABLE_LINE.size)
        return cls._mapped.setdefault(info.id, index)

    @property
    def header(self) -> TableHeader:
        return TableHeader.unpack(ffi.buffer(self.memory, TABLE_HEADER.size)[:])


class RawTable(RawMap):
    """A conntrack table with untyped entries, whose sizes are read from its BTF.

    Unlike the BPF programs, this class never evicts an entry to insert another.
    """

    def __init__(self, fd: int, index_fd: int, name: str) -> None:
        """Take ownership of the descriptors of the slot array and the index array.

        Raises:
            MapError: The arrays do not form a table.
        """
        RawMap.__init__(self, fd, name)
        index = _Index.of(index_fd)
        self._index: _Index | None = index
        self._sets = index.header.sets
        match types_of_map(fd):
            case (_, Struct(members=(key, entry))) if self._sets:
                self._types = key.type, entry.type
            case _:
                self.close()
                raise MapError(name, "open conntrack", errno.EINVAL)
        self.key_bytes, self.element_bytes = key.type.size, entry.type.size
        self.info = self.info._replace(kind=MapKind.TABLE, key_size=self.key_bytes, value_size=self.element_bytes)
        self._native = ffi.new("struct cilia_table *", (index.memory, fd, self.key_bytes, self.element_bytes))

    @property
    def types(self) -> Types:
        """Types of its keys and entries."""
        return self._types

    def close(self) -> None:
        """Release both arrays. Further calls do nothing."""
        self._index = None
        super().close()

    def lookup_bytes(self, key: bytes) -> bytes | None:
        """Return the entry of ``key``, or None."""
        value = bytearray(self.element_bytes)
        return None if lib.cilia_table_lookup(self.native(), key, ffi.from_buffer(value)) else bytes(value)

    def update_bytes(self, key: bytes, value: bytes, *, done: int = 0) -> None:
        """Write an entry. Raises MapError, or MapFull with ``done`` as the batch's progress."""
        self._write(key, value, ffi.NULL, done)

    def exchange_bytes(self, key: bytes, value: bytes) -> bytes | None:
        """Write an entry, and return the replaced entry as the programs left it, or None."""
        replaced = bytearray(self.element_bytes)
        return bytes(replaced) if self._write(key, value, ffi.from_buffer(replaced), 0) else None

    def _write(self, key: bytes, value: bytes, replaced: Any, done: int) -> bool:
        result = lib.cilia_table_update(self.native(), key, value, replaced)
        if result == -errno.ENOSPC:
            raise MapFull(self.name, self.info.max_entries, -result, key=key, done=done)
        if result < 0:
            raise MapError(self.name, "update", -result, key)
        return bool(result)

    def delete_bytes(self, key: bytes) -> bool:
        """Remove ``key``. Return True if it existed."""
        return not lib.cilia_table_delete(self.native(), key, ffi.NULL)

    def update_packed(self, keys: bytes | bytearray, values: bytes | bytearray, count: int) -> None:
        """Write ``count`` entries in order. Raises MapFull or MapError."""
        pairs = zip(_split_packed(keys, self.key_bytes), _split_packed(values, self.element_bytes), strict=True)
        for done, (key, value) in zip(range(count), pairs, strict=False):
            self.update_bytes(key, value, done=done)

    def delete_packed(self, packed: bytes) -> int:
        """Remove the keys that are concatenated in ``packed``. Return how many existed."""
        return sum(map(self.delete_bytes, _split_packed(packed, self.key_bytes)))

    def walk(self) -> Iterator[bytes]:
        """Walk the keys."""
        return (key for keys, _ in self.batches() for key in _split_packed(keys, self.key_bytes))

    def batches(self, step: int = DUMP_BATCH_SIZE) -> Iterator[tuple[memoryview, memoryview]]:
        """Read batches of about ``step`` entries. An entry that exists throughout appears once."""
        capacity, at, sets = step + TableLimit.CELLS - 1, ffi.new("uint32_t *"), self._sets
        while at[0] < sets:
            keys, values = bytearray(capacity * self.key_bytes), bytearray(capacity * self.element_bytes)
            read = lib.cilia_table_read(self.native(), at, ffi.from_buffer(keys), ffi.from_buffer(values), capacity)
            yield memoryview(keys)[: read * self.key_bytes], memoryview(values)[: read * self.element_bytes]

    def native(self) -> Any:
        """Return the handle for C calls. Raise MapError after close, when a call would crash."""
        if self._index is None:
            raise MapError(self.name, "use closed", errno.EBADF)
        return self._native


class Table(RawTable, Map[K, V]):
    """A conntrack table with typed keys and values, using the layouts of :mod:`cilia.abi`."""

    def __init__(self, fd: int, index_fd: int, layout: MapLayout[K, V]) -> None:
        """Take ownership of both arrays' descriptors. Raises MapError or MapMismatch."""
        super().__init__(fd, index_fd, layout.name)
        self._check_layout(layout)

    @classmethod
    def open_pinned(cls, directory: Path, layout: MapLayout[K, V]) -> Self:
        """Open the table pinned in ``directory``; raises NotPinned, MapMismatch."""
        return cls(get_pinned(directory / layout.name), get_pinned(directory / f"{layout.name}{INDEX}"), layout)

    def delete_unchanged(self, key: K, value: V) -> bool:
        """Remove ``key`` if it has this value. An entry that replaces it meanwhile stays."""
        return not lib.cilia_table_delete(self.native(), self.layout.key.pack(key), self.layout.value.pack(value))


def open_raw(pin: Path) -> RawMap:
    """Open a pinned map, as a conntrack table if it has a pinned index. Raises NotPinned."""
    index = pin.with_name(pin.name + INDEX)
    if index.exists():
        return RawTable(get_pinned(pin), get_pinned(index), pin.name)
    return RawMap(get_pinned(pin), pin.name)


def _split_packed(packed: bytes | bytearray | memoryview, size: int) -> Iterator[bytes]:
    return (bytes(packed[at : at + size]) for at in range(0, len(packed), size))
