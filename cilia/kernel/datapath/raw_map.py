"""Accesses BPF maps as raw bytes, by element or in batches that report partial progress.

A batched call costs 0.5-1 us per element, and a single call 2-3 us. If a map type has no batch
operations, the kernel returns ENOTSUPP (LPM tries before Linux 5.19) or EINVAL. The elements are
then processed one by one.
"""

import errno
from collections.abc import Iterator
from typing import Any, Final

from cilia.kernel.datapath.descriptor import Descriptor, ffi, lib
from cilia.kernel.datapath.errors import ENOTSUPP, MapError, MapFull
from cilia.kernel.datapath.map_info import map_info, memory_bytes
from cilia.kernel.datapath.map_types import Types, types_of_map

DUMP_BATCH_SIZE: Final = 4096
"""Number of elements to request per call when reading an entire map."""

UNSUPPORTED_ERRNOS: Final = frozenset({ENOTSUPP, errno.EOPNOTSUPP, errno.EINVAL})
"""Errors of a kernel that has no batched form of an operation."""

FULL_ERRNOS: Final = frozenset({errno.E2BIG, errno.ENOSPC})
"""Errors that a full hash map and a full LPM trie return."""

Packed = bytes | bytearray | memoryview


class RawMap(Descriptor):
    """A map with untyped entries. A per-CPU value is the concatenation of all CPUs' values."""

    def __init__(self, fd: int, name: str) -> None:
        """Take ownership of ``fd``."""
        super().__init__(fd)
        self.name = name
        self.info = map_info(fd)
        self.key_bytes, self.element_bytes = self.info.key_size, self.info.element_bytes

    @property
    def memory_bytes(self) -> int:
        """Kernel memory that the map uses."""
        return memory_bytes(self.fileno())

    @property
    def types(self) -> Types | None:
        """Types of its keys and values; None if it was made without BTF."""
        return types_of_map(self.fileno())

    def lookup_bytes(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None. An LPM trie returns the longest prefix match."""
        value = bytearray(self.element_bytes)
        result = lib.bpf_map_lookup_elem(self.fileno(), key, ffi.from_buffer(value))
        if result == -errno.ENOENT:
            return None
        if result < 0:
            raise MapError(self.name, "read", -result, key)
        return bytes(value)

    def update_bytes(self, key: bytes, value: bytes, *, done: int = 0) -> None:
        """Write an entry. Raises MapError, or MapFull with ``done`` as the batch's progress."""
        result = lib.bpf_map_update_elem(self.fileno(), key, value, 0)
        if -result in FULL_ERRNOS:
            raise MapFull(self.name, self.info.max_entries, -result, key=key, done=done)
        if result < 0:
            raise MapError(self.name, "update", -result, key)

    def exchange_bytes(self, key: bytes, value: bytes) -> bytes | None:
        """Write an entry. Return None, because only a conntrack table knows the replaced entry."""
        self.update_bytes(key, value)
        return None

    def delete_bytes(self, key: bytes) -> bool:
        """Remove ``key``. Return True if it existed."""
        result = lib.bpf_map_delete_elem(self.fileno(), key)
        if result < 0 and result != -errno.ENOENT:
            raise MapError(self.name, "delete from", -result, key)
        return bool(result == 0)

    def update_packed(self, keys: bytes | bytearray, values: bytes | bytearray, count: int) -> None:
        """Write ``count`` entries in order, from concatenated keys and concatenated values.

        Raises:
            MapFull: The map is full. The first ``done`` entries remain written.
            MapError: An entry was rejected. The entries before it remain written.
        """
        key_size, value_size = self.key_bytes, self.element_bytes
        key_data, value_data = ffi.from_buffer(keys), ffi.from_buffer(values)
        done, batched = 0, True
        while done < count:
            if batched:
                more, error = _call_batch(
                    count - done,
                    lambda size, at=done: lib.cilia_update_batch(
                        self.fileno(), key_data + at * key_size, value_data + at * value_size, size
                    ),
                )
                done += more
                batched = error not in UNSUPPORTED_ERRNOS
                if not error:
                    return
            # Retry the element at which the batch stopped, so that an error can name its key.
            key = bytes(keys[done * key_size : (done + 1) * key_size])
            value = bytes(values[done * value_size : (done + 1) * value_size])
            self.update_bytes(key, value, done=done)
            done += 1

    def delete_packed(self, packed: bytes) -> int:
        """Remove the keys that are concatenated in ``packed``. Return how many existed."""
        size = self.key_bytes
        count, data = len(packed) // size, ffi.from_buffer(packed)
        done = removed = 0
        batched = True
        while done < count:
            if batched:
                more, error = _call_batch(
                    count - done,
                    lambda size_, at=done: lib.cilia_delete_batch(self.fileno(), data + at * size, size_),
                )
                done, removed = done + more, removed + more
                batched = error not in UNSUPPORTED_ERRNOS
                if not error:
                    break
            removed += self.delete_bytes(packed[done * size : (done + 1) * size])
            done += 1
        return removed

    def pairs(self) -> Iterator[tuple[memoryview, memoryview]]:
        """Yield the raw key and value of every entry."""
        keys, values = self.dump()
        size, value_size = self.key_bytes, self.element_bytes
        for at in range(len(keys) // size if size else 0):
            yield keys[at * size : (at + 1) * size], values[at * value_size : (at + 1) * value_size]

    def walk(self) -> Iterator[bytes]:
        """Yield the keys, with one system call per key.

        If the current key is deleted concurrently, the kernel restarts the iteration, so keys may
        repeat.
        """
        following = bytearray(self.key_bytes)
        at: Any = ffi.NULL
        # The loop is bounded, because concurrent deletions could restart it forever.
        for _ in range(2 * self.info.max_entries):
            result = lib.bpf_map_get_next_key(self.fileno(), at, ffi.from_buffer(following))
            if result == -errno.ENOENT:
                return
            if result < 0:
                raise MapError(self.name, "walk", -result)
            at = bytes(following)
            yield at

    def dump(self) -> tuple[memoryview, memoryview]:
        """Return all keys and all values, each concatenated into one buffer.

        Entries that are added or deleted concurrently may or may not be included, and an entry may
        appear twice. The dump of an array always includes every element.
        """
        try:
            return self._dump_batched()
        except MapError as refused:
            if refused.errno not in UNSUPPORTED_ERRNOS | {errno.EINTR}:  # EINTR: too many concurrent deletions
                raise
        pairs = [(key, value) for key in self.walk() if (value := self.lookup_bytes(key)) is not None]
        return memoryview(b"".join(key for key, _ in pairs)), memoryview(b"".join(value for _, value in pairs))

    def _dump_batched(self) -> tuple[memoryview, memoryview]:
        keys, values = bytearray(), bytearray()
        for some_keys, some_values in self.batches():
            keys += some_keys
            values += some_values
        return memoryview(keys), memoryview(values)

    def batches(self, step: int = DUMP_BATCH_SIZE) -> Iterator[tuple[memoryview, memoryview]]:
        """Read the map in batches of about ``step`` elements, so that the caller can pause.

        Raises:
            MapError: EINTR after too many concurrent deletions. ENOTSUPP or EINVAL if the kernel
                has no batch lookup for this map type.
        """
        step = min(step, self.info.max_entries)
        key_size, value_size = self.key_bytes, self.element_bytes
        after, cursor = ffi.NULL, ffi.new("char[]", max(key_size, 8))  # a trie's cursor is a key, a hash's a u32
        while True:
            some_keys, some_values = bytearray(step * key_size), bytearray(step * value_size)
            size = ffi.new("uint32_t *", step)
            result = lib.cilia_lookup_batch(
                self.fileno(), after, cursor, ffi.from_buffer(some_keys), ffi.from_buffer(some_values), size
            )
            if result == -errno.ENOSPC:  # one hash bucket has more than `step` elements
                step *= 2
                continue
            if result < 0 and result != -errno.ENOENT:
                raise MapError(self.name, "read", -result)
            yield memoryview(some_keys)[: size[0] * key_size], memoryview(some_values)[: size[0] * value_size]
            if result:
                return
            after = ffi.new("char[]", bytes(ffi.buffer(cursor)))

    def read_buckets(self, first: int, limit: int) -> tuple[bytearray, bytearray, int | None]:
        """Read whole buckets of a hash map, with at most ``limit`` elements in all.

        Returns:
            The keys, the values, and the next bucket, which is None at the end.

        Raises:
            MapError: ENOSPC if the first bucket alone has more elements.
        """
        keys, values = bytearray(limit * self.key_bytes), bytearray(limit * self.element_bytes)
        cursor, size = ffi.new("uint32_t *", first), ffi.new("uint32_t *", limit)
        result = lib.cilia_lookup_batch(
            self.fileno(), cursor, cursor, ffi.from_buffer(keys), ffi.from_buffer(values), size
        )
        if result < 0 and result != -errno.ENOENT:
            raise MapError(self.name, "read", -result)
        return keys[: size[0] * self.key_bytes], values[: size[0] * self.element_bytes], None if result else cursor[0]


def _call_batch(count: int, call: Any) -> tuple[int, int]:
    """Make a batched call. Return the number of processed elements, and the errno or 0.

    If the kernel rejects the call before the first element, it leaves the count unchanged. An error
    with an unchanged count therefore means that no element was processed.
    """
    size = ffi.new("uint32_t *", count)
    result = call(size)
    if result == 0:
        return count, 0
    return (0 if size[0] >= count else size[0]), -result
