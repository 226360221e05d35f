"""Memory-maps a BPF array (BPF_F_MMAPABLE), to read and write its values without system calls.

Each write is atomic and has release semantics: a BPF program that sees it also sees every map entry
written before it.
"""

import mmap
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Self

from cilia.kernel.datapath.descriptor import ffi, lib
from cilia.kernel.datapath.errors import KernelError
from cilia.kernel.datapath.map_info import align8
from cilia.kernel.datapath.maps import Map

PAGE_BYTES = mmap.PAGESIZE


class ArrayMemory:
    """A memory-mapped BPF array. The mapping stays valid after the map's descriptor is closed."""

    def __init__(self, array: Map[int, Any]) -> None:
        """Map the array into this process.

        Raises:
            KernelError: mmap failed, for example because the array lacks BPF_F_MMAPABLE.
        """
        self._name = array.name
        self._count = array.info.max_entries
        self._value_size = array.info.value_size
        self._stride_bytes = align8(array.info.value_size)
        self._size = (self._stride_bytes * self._count + PAGE_BYTES - 1) & ~(PAGE_BYTES - 1)
        self._memory: Any = lib.cilia_map_memory(array.fileno(), self._size)
        if self._memory == ffi.NULL:
            raise KernelError(f"mmap the BPF array {array.name}", ffi.errno)
        self._start = ffi.cast("char *", self._memory)

    def copy(self) -> bytes:
        """Read all elements at once, each ``value_size`` bytes, padded to a multiple of 8."""
        if self._memory == ffi.NULL:
            raise ValueError(f"{self._name}: closed")
        return bytes(ffi.buffer(self._memory, self._stride_bytes * self._count))

    def nonzero_indexes(self) -> Iterator[int]:
        """Return the indexes of the non-zero elements, in ascending order."""
        words, stride = self.copy(), self._stride_bytes
        zero = bytes(stride)
        return (index for index in range(self._count) if words[index * stride : (index + 1) * stride] != zero)

    def load_u32(self, index: int, offset: int = 0) -> int:
        """Read the 32-bit word at ``offset`` bytes into element ``index``."""
        return int(lib.cilia_load_u32(self._pointer(index, offset, 4)))

    def load_u64(self, index: int, offset: int = 0) -> int:
        """Read the 64-bit word at ``offset`` bytes into element ``index``."""
        return int(lib.cilia_load_u64(self._pointer(index, offset, 8)))

    def store_u32(self, index: int, value: int, offset: int = 0) -> None:
        """Write the 32-bit word at ``offset`` bytes into element ``index``."""
        lib.cilia_store_u32(self._pointer(index, offset, 4), value)

    def store_u64(self, index: int, value: int, offset: int = 0) -> None:
        """Write the 64-bit word at ``offset`` bytes into element ``index``."""
        lib.cilia_store_u64(self._pointer(index, offset, 8), value)

    def add_u32(self, index: int, value: int = 1, offset: int = 0) -> int:
        """Atomically add to a 32-bit value, with wrap-around, and return the new value."""
        return int(lib.cilia_add_u32(self._pointer(index, offset, 4), value))

    def add_each_u32(self, indexes: range, value: int = 1, offset: int = 0) -> None:
        """Add to a 32-bit value in each element of a range. Each addition is atomic by itself."""
        if not indexes:
            return
        self._pointer(indexes[-1], offset, 4)  # raises IndexError before anything is changed
        lib.cilia_add_each_u32(self._pointer(indexes[0], offset, 4), self._stride_bytes, len(indexes), value)

    def close(self) -> None:
        """Unmap the array. Further calls do nothing."""
        if self._memory != ffi.NULL:
            lib.cilia_unmap_memory(self._memory, self._size)
            self._memory = ffi.NULL

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _pointer(self, index: int, offset: int, width: int) -> Any:
        if self._memory == ffi.NULL:
            raise ValueError(f"{self._name}: closed")
        if not 0 <= index < self._count:
            raise IndexError(f"{self._name}: index {index} is out of range for {self._count} elements")
        if offset % width or not 0 <= offset <= self._value_size - width:
            raise IndexError(
                f"{self._name}: invalid {width}-byte access at offset {offset} of {self._value_size} bytes"
            )
        return self._start + (index * self._stride_bytes + offset)
