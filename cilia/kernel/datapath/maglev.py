"""Maglev consistent hashing: builds a lookup table from only the backends and their weights.

In the paper (Eisenbud et al., NSDI 2016, section 3.4), a backend whose preferred slot is taken
keeps searching. That gives exact shares, but removing one of 100 backends moves 1.3 % of the
others' slots in a table of 16,381. Here the backend skips its turn instead, so that its slots
depend less on the other backends. To keep the load even, no backend gets more than OVERLOAD times
its share (tests/property/test_maglev.py).
"""

import struct
from array import array
from collections.abc import Sequence
from hashlib import blake2b
from math import ceil
from typing import Final

from cilia.contracts.services import MAGLEV_SIZES
from cilia.kernel.datapath.descriptor import ffi, lib

MAX_LOAD_FACTOR: Final = 1.02


def maglev_table(backends: Sequence[tuple[bytes, int]], size: int) -> "array[int]":
    """Return the lookup table, which has the index of a backend in each slot.

    Args:
        backends: Name and weight (above 0) of 1 to 65535 backends, sorted by name.

    Raises:
        ValueError: The size is not in MAGLEV_SIZES.
    """
    if size not in MAGLEV_SIZES:
        raise ValueError(f"{size} is not a valid Maglev table size")
    total = sum(weight for _, weight in backends)
    preferences = []
    for name, weight in backends:
        seed = int.from_bytes(blake2b(name, digest_size=8).digest())
        dither = seed / (1 << 64)  # so that the backends' limits do not all round up together
        preferences.append((seed, weight, ceil(MAX_LOAD_FACTOR * size * weight / total + dither)))
    price = 1 << (total // len(backends)).bit_length()  # cost of a turn: the mean weight, rounded for stability
    table = array("H", bytes(2 * size))
    lib.cilia_maglev_populate(
        ffi.from_buffer("uint16_t[]", table),
        size,
        ffi.new("struct cilia_maglev_backend[]", preferences),
        len(backends),
        price,
    )
    return table


def client_hash(address: bytes, port: int) -> int:
    """Return the hash that selects a client's slot, as bpf/lib/lb/backend.h computes it.

    Args:
        address: The client's address, as a packed ``struct address``.
        port: The client's port in host byte order; 0 with session affinity.
    """
    mixed = port
    for word in struct.unpack(">4I", address):
        mixed = (mixed ^ word << 16) * 0x9E3779B97F4A7C15 % (1 << 64)
        mixed ^= mixed >> 32
    return mixed % (1 << 32)
