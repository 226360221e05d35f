"""Reads fixed-size records from a BPF ring buffer, a limited number at a time.

The map's descriptor can be polled with ``loop.add_reader(ring, ...)``. The limit prevents a flood
of events from starving the event loop. The descriptor stays readable while records remain.
"""

from pathlib import Path
from typing import Any, NamedTuple, Self

from cilia.abi.codec import RingLayout
from cilia.abi.kinds import MapKind
from cilia.kernel.datapath.descriptor import Descriptor, ffi, get_pinned, lib
from cilia.kernel.datapath.errors import KernelError, MapMismatch
from cilia.kernel.datapath.map_info import map_info

HEADER_BYTES = 8


class DrainResult(NamedTuple):
    """The outcome of one drain."""

    records: memoryview
    """The concatenated records, for struct.iter_unpack. Valid until the next drain."""
    taken: int
    """Number of records."""
    discarded: int
    """Number of records that a BPF program reserved and then discarded."""
    misfits: int
    """Number of records that were too long, and are left out."""
    backlog: int
    """Approximate number of unread records. The BPF programs count overflows separately."""


class RingBuffer(Descriptor):
    """The consumer of a ring buffer. There must be only one, because reading removes records."""

    def __init__(self, fd: int, *, record_size: int, limit: int, name: str = "ring buffer") -> None:
        """Take ownership of ``fd``.

        Args:
            record_size: Bytes of a record. Shorter records of older programs are padded with zeros.
            limit: Maximum number of records per drain. A buffer for that many is allocated.

        Raises:
            MapMismatch: The map is not a ring buffer.
            KernelError: mmap failed.
        """
        super().__init__(fd)
        self.record_size = record_size
        self.limit = limit
        self._ring: Any = ffi.NULL
        info = map_info(fd)
        if info.kind != MapKind.RINGBUF:
            self.close()
            raise MapMismatch(name, {"kind": (info.kind, MapKind.RINGBUF)})
        self.size_bytes = info.max_entries
        self._buffer = bytearray(record_size * limit)
        self._view = memoryview(self._buffer)
        self._target = ffi.from_buffer(self._buffer)
        self._outcome = ffi.new("struct cilia_drained *")
        self._ring = lib.cilia_ring_open(fd, info.max_entries, record_size)
        if self._ring == ffi.NULL:
            failure = KernelError(f"mmap the ring buffer {name}", ffi.errno)
            self.close()
            raise failure

    @classmethod
    def open_pinned(cls, directory: Path, layout: RingLayout, *, record_size: int, limit: int) -> Self:
        """Open the ring buffer pinned under its name; raises NotPinned, MapMismatch."""
        return cls(get_pinned(directory / layout.name), record_size=record_size, limit=limit, name=layout.name)

    @property
    def pending_bytes(self) -> int:
        """Size of the unread records, including their headers."""
        lib.cilia_ring_drain(self._ring, self._target, self.record_size, 0, self._outcome)
        return int(self._outcome.backlog)

    def drain(self) -> DrainResult:
        """Consume at most ``limit`` records, oldest first."""
        outcome = self._outcome
        lib.cilia_ring_drain(self._ring, self._target, self.record_size, self.limit, outcome)
        footprint = (self.record_size + HEADER_BYTES + 7) & ~7
        return DrainResult(
            records=self._view[: outcome.records * self.record_size],
            taken=outcome.records,
            discarded=outcome.discarded,
            misfits=outcome.misfits,
            backlog=-(-outcome.backlog // footprint),
        )

    def close(self) -> None:
        if self._ring != ffi.NULL:
            lib.cilia_ring_close(self._ring)
            self._ring = ffi.NULL
        super().close()
