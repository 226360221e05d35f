"""Compresses small records that a process keeps in memory, such as a Service's map entries."""

import threading
import zlib
from typing import Final

from cilia.datapath.descriptor import ffi, lib

MAX_SMALL_BYTES: Final = 4096
"""Larger records are left to zlib, which compresses Maglev tables much better."""
_ZLIB_MARK: Final = b"\xff"
"""No small record starts with this byte, because it means a copy (native/records.c)."""
_WINDOW_BITS: Final = -10


class RecordCompressor(threading.local):
    """A compressor with a buffer for each thread. Equal records give equal bytes."""

    def __init__(self) -> None:
        self._memory = ffi.new("uint8_t[]", 2 * MAX_SMALL_BYTES)
        self._buffer: bytes = ffi.buffer(self._memory)

    def compress(self, record: bytes) -> bytes:
        """Return the compressed form of a record."""
        if len(record) > MAX_SMALL_BYTES:
            return _ZLIB_MARK + zlib.compress(record, 1, _WINDOW_BITS)
        return self._buffer[: lib.cilia_compress_record(record, len(record), self._memory)]

    def expand(self, packed: bytes) -> bytes:
        """Return the record for a result of :meth:`compress`."""
        if packed[:1] == _ZLIB_MARK:
            return zlib.decompress(packed[1:], _WINDOW_BITS)
        return self._buffer[: lib.cilia_expand_record(packed, len(packed), self._memory, MAX_SMALL_BYTES)]
