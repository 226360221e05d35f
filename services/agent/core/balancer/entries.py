"""Stores a Service's map entries as packed bytes, because a node may have 20,000 Services."""

import sys
import zlib
from collections.abc import Sequence
from hashlib import blake2b
from operator import add
from struct import Struct
from typing import Any, Final

import lz4.block
import msgspec

from cilia.abi import maps
from cilia.abi.codec import U32, MapLayout
from cilia.contracts.services import Backend, Service, ServiceType

MAX_SMALL_BYTES: Final = 4096
"""LZ4 is over ten times as fast as zlib for small records, but zlib's results are smaller."""
_ZLIB_MARK: Final = b"\xff" * 4
"""Takes the place of the size with which an LZ4 block starts."""
_WINDOW_BITS: Final = -10
_encode = msgspec.msgpack.Encoder().encode
_DICTIONARY: Final = _encode((Backend(1), Service(1, 1, ServiceType.CLUSTER_IP, (), (), has_backends=True)))
"""The rows' defaults, which would otherwise be a fifth of a small Service's record."""

LAYOUTS: Final[tuple[MapLayout[Any, Any], ...]] = (
    maps.BACKENDS,
    maps.SLOTS,
    maps.MAGLEV,
    maps.SOURCE_RANGES,
    maps.FRONTENDS,
)
"""The maps, in the order in which they are written."""
PARTS: Final = range(len(LAYOUTS))
BACKENDS, SLOTS, MAGLEV, SOURCE_RANGES, FRONTENDS = PARTS
_ID_OFFSETS: Final = (0, 0, 0, U32.size, maps.FRONTENDS.key.size)
SERVICE_ID: Final = tuple(slice(at, at + U32.size) for at in _ID_OFFSETS)
"""For each map, the place of the Service's ID in an entry's key and value."""

Pairs = dict[bytes, bytes]
Entries = bytes
"""The sorted keys and values for each of LAYOUTS, compressed. Equal entries are equal bytes."""
NO_ENTRIES: Final[Entries] = b""
_NO_PARTS: Final = (b"",) * len(LAYOUTS)


# Compresses the small records that the agent keeps for each of up to 20,000 Services.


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


UNKNOWN_ENTRIES: Final[Entries] = deflate(_NO_PARTS)
"""Differs from the entries of every Service, and from NO_ENTRIES."""


def pack_entries(parts: Sequence[Pairs]) -> Entries:
    """Return the entries that consist of these keys and values for each map."""
    joined = [b"".join(sorted(map(add, pairs, pairs.values()))) if pairs else b"" for pairs in parts]
    return deflate(joined) if any(joined) else NO_ENTRIES


def split_by_map(entries: Entries) -> tuple[bytes, ...]:
    """Return the joined keys and values for each map."""
    return _decode(inflate(entries)) if entries else _NO_PARTS


def split_pairs(joined: bytes, part: int) -> Pairs:
    """Return the keys and values in one element of :func:`split_by_map`."""
    return dict(_PAIRS[part].iter_unpack(joined))


def content_hash(content: bytes) -> int:
    """Return the name of a backend set or of source ranges, which is never 0."""
    return int.from_bytes(blake2b(content, digest_size=8).digest()) or 1


def service_id_of(part: int, key: bytes, value: bytes) -> int:
    """Return the ID of the Service that an entry belongs to."""
    return int.from_bytes((key + value)[SERVICE_ID[part]], sys.byteorder)


_decode = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode
_PAIRS: Final = [Struct(f"{layout.key.size}s{layout.value.size}s") for layout in LAYOUTS]
