"""Queries the kernel for the type, sizes and memory use of a BPF map."""

import os
from pathlib import Path
from typing import NamedTuple

from cilia.abi.kinds import PER_CPU
from cilia.kernel.datapath.descriptor import check_errno, ffi, get_pinned, lib


class MapInfo(NamedTuple):
    """Properties of a map; sizes in bytes."""

    id: int
    kind: int
    """The map type. It may be a value that :class:`~cilia.abi.kinds.MapKind` does not list."""
    key_size: int
    value_size: int
    max_entries: int
    flags: int

    @property
    def is_per_cpu(self) -> bool:
        """Whether the map stores a separate value for each CPU."""
        return self.kind in PER_CPU

    @property
    def element_bytes(self) -> int:
        """Bytes read or written for one key. In a per-CPU map, this covers all CPUs."""
        return align8(self.value_size) * possible_cpus() if self.is_per_cpu else self.value_size


def map_info(fd: int) -> MapInfo:
    """Return the properties of the map with descriptor ``fd``. Raises KernelError."""
    info = ffi.new("struct cilia_map_info *")
    check_errno(lib.cilia_map_info(fd, info), "get map info")
    return MapInfo(info.id, info.type, info.key_size, info.value_size, info.max_entries, info.flags)


def open_map_info(path: Path) -> MapInfo:
    """Return the properties of the map pinned at ``path``. Raises NotPinned."""
    fd = get_pinned(path)
    try:
        return map_info(fd)
    finally:
        os.close(fd)


def memory_bytes(fd: int) -> int:
    """Return a map's memory use, as the kernel reports it in fdinfo."""
    for line in Path(f"/proc/self/fdinfo/{fd}").read_text().splitlines():
        name, _, value = line.partition(":")
        if name == "memlock":
            return int(value)
    return 0


def align8(size: int) -> int:
    """Round up to 8 bytes, the alignment of array elements and per-CPU values (arraymap.c)."""
    return (size + 7) & ~7


def possible_cpus() -> int:
    """Return the number of possible CPUs. A per-CPU map stores a value for each of them."""
    return check_errno(lib.libbpf_num_possible_cpus(), "count the CPUs")
