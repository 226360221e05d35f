"""Compresses the small records that the agent keeps for each of up to 20,000 Services."""

import zlib
from typing import Final

import msgspec

_WINDOW_BITS: Final = -10
"""Raw deflate with a window of 1 KiB. Setting up zlib's defaults takes longer than a record."""
_MEMORY_LEVEL: Final = 3
_encode = msgspec.msgpack.Encoder().encode


def deflate(record: object) -> bytes:
    """Return a record as compressed MessagePack. Equal records give equal bytes."""
    stream = zlib.compressobj(1, zlib.DEFLATED, _WINDOW_BITS, _MEMORY_LEVEL)
    return stream.compress(_encode(record)) + stream.flush()


def inflate(packed: bytes) -> bytes:
    """Return the MessagePack of a record that :func:`deflate` compressed."""
    return zlib.decompress(packed, _WINDOW_BITS)
