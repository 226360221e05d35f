"""Maglev's consistent hashing: a table that depends on nothing but backends and their weights."""

import struct
from array import array
from collections.abc import Sequence
from hashlib import blake2b

from cilia.contracts.services import MAGLEV_SIZES
from cilia.datapath.descriptor import ffi, lib


def maglev_table(backends: Sequence[tuple[bytes, int]], size: int) -> "array[int]":
    """Return the index of a backend for each place.

    Args:
        backends: Name and weight (above 0) of 1 to 65535 backends, sorted by name.

    Raises:
        ValueError: The size is none of MAGLEV_SIZES.
    """
    if size not in MAGLEV_SIZES:
        raise ValueError(f"{size} is no size of a Maglev table")
    preferences = []
    for name, weight in backends:
        first, skip = struct.unpack("<QQ", blake2b(name, digest_size=16).digest())
        preferences.append((first % size, skip % (size - 1) + 1, weight))
    table = array("H", bytes(2 * size))
    lib.cilia_maglev_populate(
        ffi.from_buffer("uint16_t[]", table),
        size,
        ffi.new("struct cilia_maglev_backend[]", preferences),
        len(backends),
        max(weight for _, weight in backends),
    )
    return table


def client_hash(address: bytes, port: int) -> int:
    """Return the hash that gives a client its place, as bpf/lib/balance.h computes it.

    Args:
        address: ``struct address``.
        port: In host order; 0 under session affinity.
    """
    mixed = port
    for word in struct.unpack(">4I", address):
        mixed = (mixed ^ word << 16) * 0x9E3779B97F4A7C15 % (1 << 64)
        mixed ^= mixed >> 32
    return mixed % (1 << 32)
