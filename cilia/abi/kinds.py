"""The kernel's BPF map types.

They are written by hand, because the BTF of Cilia's object files lacks the kernel's own enums.
"""

from enum import IntEnum


class MapKind(IntEnum):
    """``enum bpf_map_type``, as far as a data plane has a use for it."""

    HASH = 1
    ARRAY = 2
    PROG_ARRAY = 3
    PERCPU_HASH = 5
    PERCPU_ARRAY = 6
    LRU_HASH = 9
    LRU_PERCPU_HASH = 10
    LPM_TRIE = 11
    ARRAY_OF_MAPS = 12
    HASH_OF_MAPS = 13
    DEVMAP = 14
    CPUMAP = 16
    SOCKHASH = 18
    PERCPU_CGROUP_STORAGE = 21
    SK_STORAGE = 24
    RINGBUF = 27
    TABLE = 1 << 16
    """None of the kernel's: an array of slots with its index (bpf/maps/table.h)."""


INDEX = "_index"
"""Ending that makes the name of a table that of its index."""
HEADER = "_header"
"""Likewise that of the variable with a copy of the index's header."""

PER_CPU = frozenset({MapKind.PERCPU_HASH, MapKind.PERCPU_ARRAY, MapKind.LRU_PERCPU_HASH, MapKind.PERCPU_CGROUP_STORAGE})
"""Kinds with a value for each key and CPU."""

LRU = frozenset({MapKind.LRU_HASH, MapKind.LRU_PERCPU_HASH, MapKind.TABLE})
"""Kinds that evict entries when they are full."""

TRANSIENT = frozenset({MapKind.PROG_ARRAY, MapKind.RINGBUF})
"""Kinds whose contents don't outlive their readers."""
