"""Reads a map's key and value types from the kernel, or from an object that is not loaded yet."""

from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from cilia.kernel.datapath.btf import Btf
from cilia.kernel.datapath.conversion import is_same_layout
from cilia.kernel.datapath.descriptor import Descriptor, check_errno, ffi, get_pinned, lib
from cilia.kernel.datapath.errors import KernelError
from cilia.kernel.datapath.layout import Array, Integer, Member, Struct, Type

Types = tuple[Type, Type]
"""Types of key and value."""

NO_TYPE = Integer("", 0)
"""Placeholder type for a map without keys or values, such as a ring buffer."""


def types_of_map(fd: int) -> Types | None:
    """Return the types of a map in the kernel, None if it was made without BTF."""
    info = ffi.new("struct cilia_map_info *")
    check_errno(lib.cilia_map_info(fd, info), "get map info")
    if not info.btf_id:
        return None
    btf = kernel_btf(info.btf_id)
    return _read_type(btf, info.key_type), _read_type(btf, info.value_type)


def types_of_pinned(path: Path) -> Types | None:
    """Return the types of a pinned map, or None if it has no BTF. Raises NotPinned."""
    with Descriptor(get_pinned(path)) as pinned:
        return types_of_map(pinned.fileno())


def is_same_types(old: Types, new: Types) -> bool:
    """Return True if the keys and the values have the same layouts and field names."""
    return is_same_layout(old[0], new[0]) and is_same_layout(old[1], new[1])


@lru_cache(maxsize=4)
def kernel_btf(number: int) -> Btf:
    """Return a BTF object of the kernel by ID. It can be cached, because IDs are not reused."""
    handle = lib.btf__load_from_kernel_by_id(number)
    if handle == ffi.NULL:
        raise KernelError(f"get BTF object {number}", ffi.errno)
    try:
        return _parse_btf(handle)
    finally:
        lib.btf__free(handle)


def btf_of_object(handle: Any) -> Btf | None:
    """Return the BTF of an open object, or None if it was compiled without BTF."""
    btf = lib.bpf_object__btf(handle)
    return None if btf == ffi.NULL else _parse_btf(btf)


def btf_of_file(file: Path) -> Btf:
    """Return the BTF of an object file; raises KernelError if it has none."""
    handle = lib.btf__parse(bytes(file), ffi.NULL)
    if handle == ffi.NULL:
        raise KernelError(f"read the BTF of {file.name}", ffi.errno)
    try:
        return _parse_btf(handle)
    finally:
        lib.btf__free(handle)


def types_in_object(btf: Btf, one: Any) -> Types:
    """Return the types of a map of an open object."""
    return _read_type(btf, lib.bpf_map__btf_key_type_id(one)), _read_type(btf, lib.bpf_map__btf_value_type_id(one))


def _read_type(btf: Btf, number: int) -> Type:
    return _with_next_hop_kind(btf.type(number)) if number else NO_TYPE


def _with_next_hop_kind(kind: Type) -> Type:
    """Replace ``struct ct_side`` of format version 2 with the current, binary-compatible type.

    In version 2, ``is_queued`` was a byte with the value 0 or 1. Its upper seven bits are now
    ``kind``. An upgrade keeps the conntrack table with its old BTF, although the current programs
    write ``kind`` into it.
    """
    match kind:
        case Array():
            return replace(kind, element=_with_next_hop_kind(kind.element))
        case Struct():
            members: list[Member] = []
            for member in kind.members:
                if (kind.name, member.name, member.bit_width) == ("ct_side", "is_queued", 0):
                    members += replace(member, bit_width=1), Member("kind", member.type, member.bit_offset + 1, 7)
                elif isinstance(member.type, Integer):
                    members.append(member)
                else:
                    members.append(replace(member, type=_with_next_hop_kind(member.type)))
            return replace(kind, members=tuple(members))
        case _:
            return kind


def _parse_btf(handle: Any) -> Btf:
    size = ffi.new("uint32_t *")
    data = lib.btf__raw_data(handle, size)
    return Btf(bytes(ffi.buffer(data, size[0])))
