"""Accesses BPF maps with typed keys and values, using the struct layouts of :mod:`cilia.abi`."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Generic, Self

from cilia.abi.codec import K, MapLayout, V
from cilia.kernel.datapath.descriptor import ffi, get_pinned, lib
from cilia.kernel.datapath.errors import MapMismatch
from cilia.kernel.datapath.raw_map import Packed, RawMap


class Map(RawMap, Generic[K, V]):
    """A map of one value per key: hash, LRU, LPM trie or array.

    Not for per-CPU kinds (see PerCpuMap).
    """

    def __init__(self, fd: int, layout: MapLayout[K, V]) -> None:
        """Take ownership of ``fd``.

        Raises:
            MapMismatch: The map's key size or value size differs from the layout.
        """
        super().__init__(fd, layout.name)
        self._check_layout(layout)

    def _check_layout(self, layout: MapLayout[K, V]) -> None:
        self.layout = layout
        self._pack_key, self._pack_value = layout.key.pack, layout.value.pack
        sizes = {
            "key_size": (self.info.key_size, layout.key.size),
            "value_size": (self.info.value_size, layout.value.size),
        }
        differences = {what: pair for what, pair in sizes.items() if pair[0] != pair[1]}
        if differences:
            self.close()
            raise MapMismatch(layout.name, differences)

    @classmethod
    def open_pinned(cls, directory: Path, layout: MapLayout[K, V]) -> Self:
        """Open the map pinned under its name in ``directory``; raises NotPinned, MapMismatch."""
        return cls(get_pinned(directory / layout.name), layout)

    def lookup(self, key: K) -> V | None:
        """Return the value of ``key``, or None. An LPM trie returns the longest prefix match."""
        data = self.lookup_bytes(self._pack_key(key))
        return None if data is None else self.layout.value.unpack(data)

    def update(self, key: K, value: V) -> None:
        """Write an entry. In a hash map, the write is atomic. Raises MapFull or MapError."""
        self.update_bytes(self._pack_key(key), self._pack_value(value))

    def delete(self, key: K) -> bool:
        """Remove ``key``. Return True if it existed."""
        return self.delete_bytes(self._pack_key(key))

    def update_many(self, entries: Iterable[tuple[K, V]]) -> int:
        """Write entries in order, and return their number.

        Raises:
            MapFull: The map is full. The first ``done`` entries remain written.
            MapError: An entry was rejected. The entries before it remain written.
        """
        keys, values = self._pack_entries(entries)
        count = len(keys) // self.key_bytes
        self.update_packed(keys, values, count)
        return count

    def delete_unchanged(self, key: K, value: V) -> bool:
        """Remove ``key`` if it has this value. Return True if it was removed."""
        return self.lookup(key) == value and self.delete(key)

    def delete_many(self, keys: Iterable[K]) -> int:
        """Remove the keys, and return how many of them existed."""
        return self.delete_packed(b"".join(map(self._pack_key, keys)))

    def items(self) -> list[tuple[K, V]]:
        """Read all entries. :meth:`dump` describes the effect of concurrent writes."""
        unpack_key, unpack_value = self.layout.key.unpack, self.layout.value.unpack
        return [(unpack_key(key), unpack_value(value)) for key, value in self.pairs()]

    def keys(self) -> Iterator[K]:
        """Iterate over the keys. Keys may repeat if entries are deleted concurrently."""
        return map(self.layout.key.unpack, self.walk())

    def digest(self) -> int:
        """Return the digest of the whole map: the sum of its elements' digests, modulo 2^64."""
        keys, values = self.dump()
        return self.digest_packed(keys, values)

    def digest_of(self, entries: Iterable[tuple[K, V]]) -> int:
        """Return the digest of the given entries, without reading the map."""
        return self.digest_packed(*self._pack_entries(entries))

    def _pack_entries(self, entries: Iterable[tuple[K, V]]) -> tuple[bytearray, bytearray]:
        keys, values = bytearray(), bytearray()
        for key, value in entries:
            keys += self._pack_key(key)
            values += self._pack_value(value)
        return keys, values

    def digest_packed(self, keys: Packed, values: Packed) -> int:
        """Return the digest of concatenated keys and concatenated values."""
        key, value = self.layout.key.size, self.layout.value.size
        return int(lib.cilia_digest(ffi.from_buffer(keys), key, ffi.from_buffer(values), value, len(keys) // key))
