"""Compresses the small records that the agent keeps for each of up to 20,000 Services."""

import zlib
from typing import Final

import lz4.block
import msgspec

from cilia.contracts.services import Backend, Service, ServiceType

MAX_SMALL_BYTES: Final = 4096
"""LZ4 is over ten times as fast as zlib for small records, but zlib's results are smaller."""
_ZLIB_MARK: Final = b"\xff" * 4
"""Takes the place of the size with which an LZ4 block starts."""
_WINDOW_BITS: Final = -10
_encode = msgspec.msgpack.Encoder().encode
_DICTIONARY: Final = _encode((Backend(1), Service(1, 1, ServiceType.CLUSTER_IP, (), (), has_backends=True)))
"""The rows' defaults, which would otherwise be a fifth of a small Service's record."""


def deflate(record: object) -> bytes:
    """Return a record as compressed MessagePack. Equal records give equal bytes."""
    if len(encoded := _encode(record)) > MAX_SMALL_BYTES:
        return _ZLIB_MARK + zlib.compress(encoded, 1, _WINDOW_BITS)
    packed: bytes = lz4.block.compress(encoded, dict=_DICTIONARY)
    return packed


def inflate(packed: bytes) -> bytes:
    """Return the MessagePack of a record that :func:`deflate` compressed."""
    if packed.startswith(_ZLIB_MARK):
        return zlib.decompress(packed[len(_ZLIB_MARK) :], _WINDOW_BITS)
    encoded: bytes = lz4.block.decompress(packed, dict=_DICTIONARY)
    return encoded
