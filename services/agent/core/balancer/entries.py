"""Stores a Service's map entries as packed bytes, because a node may have 20,000 Services."""

import sys
from collections.abc import Sequence
from hashlib import blake2b
from operator import add
from struct import Struct
from typing import Any, Final

import msgspec

from cilia.abi import maps
from cilia.abi.codec import U32, MapLayout
from services.agent.core.balancer.packing import deflate, inflate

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


def map_pairs(entries: Entries, part: int) -> Pairs:
    """Return the keys and values of one map."""
    return split_pairs(split_by_map(entries)[part], part)


def content_hash(content: bytes) -> int:
    """Return the name of a backend set or of source ranges, which is never 0."""
    return int.from_bytes(blake2b(content, digest_size=8).digest()) or 1


def service_id_of(part: int, key: bytes, value: bytes) -> int:
    """Return the ID of the Service that an entry belongs to."""
    return int.from_bytes((key + value)[SERVICE_ID[part]], sys.byteorder)


_decode = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode
_PAIRS: Final = [Struct(f"{layout.key.size}s{layout.value.size}s") for layout in LAYOUTS]
