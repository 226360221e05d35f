"""Stores a Service's map entries as packed bytes, because a node may have 20,000 Services."""

from collections.abc import Mapping
from struct import Struct
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout

LAYOUTS: Final[tuple[MapLayout[Any, Any], ...]] = (
    maps.BACKENDS,
    maps.SLOTS,
    maps.MAGLEV,
    maps.SOURCE_RANGES,
    maps.FRONTENDS,
)
"""The maps, in the order in which they are written."""
BACKENDS, SLOTS, MAGLEV, SOURCE_RANGES, FRONTENDS = range(len(LAYOUTS))

Pairs = dict[bytes, bytes]
Entries = tuple[bytes, ...]
"""Keys and values in turn for each of LAYOUTS, sorted: equal entries are equal bytes."""
NO_ENTRIES: Final[Entries] = (b"",) * len(LAYOUTS)


def join_pairs(pairs: Mapping[bytes, bytes]) -> bytes:
    """Return one map's part of :data:`Entries`."""
    return b"".join(sorted(map(bytes.__add__, pairs, pairs.values()))) if pairs else b""


def pairs_of(entries: Entries, part: int) -> Pairs:
    """Return the keys and values of one map."""
    return dict(_PAIRS[part].iter_unpack(entries[part]))


_PAIRS: Final = [Struct(f"{layout.key.size}s{layout.value.size}s") for layout in LAYOUTS]
