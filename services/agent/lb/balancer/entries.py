"""Stores a Service's map entries as packed bytes, because a node may have 20,000 Services."""

import sys
from collections.abc import Sequence
from operator import add
from struct import Struct
from typing import Any, Final

import msgspec

from cilia.abi import maps
from cilia.abi.codec import U32, MapLayout
from services.agent.lb.balancer.packing import deflate, inflate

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


def service_id_of(part: int, key: bytes, value: bytes) -> int:
    """Return the ID of the Service that an entry belongs to."""
    holder = value if part == FRONTENDS else key[U32.size :] if part == SOURCE_RANGES else key
    return int.from_bytes(holder[: U32.size], sys.byteorder)


_decode = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode
_PAIRS: Final = [Struct(f"{layout.key.size}s{layout.value.size}s") for layout in LAYOUTS]
