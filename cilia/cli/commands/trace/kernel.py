"""Reads struct offsets and drop reasons from the kernel's BTF, for ``cilia trace``.

The probe that traces packet drops needs both, and they differ between kernel versions.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cilia.kernel.datapath.btf import Btf, Kind, Record
from cilia.runtime.errors import Unavailable

VMLINUX: Final = Path("/sys/kernel/btf/vmlinux")
_STRUCT_MEMBERS: Final = {
    "sk_buff": ("dev", "sk", "head", "protocol", "network_header"),
    "net_device": ("ifindex", "nd_net"),
    "sock_common": ("skc_net",),
    "net": ("net_cookie",),
}


class KernelFacts(NamedTuple):
    """Macro values for probe.c, and the names of the kernel's drop reasons by number."""

    macros: Mapping[str, int]
    reasons: Mapping[int, str]


def read_facts(btf: Btf) -> KernelFacts:
    """Read the struct offsets and drop reasons from a kernel's BTF.

    Raises:
        Unavailable: The kernel lacks a required type or member.
    """
    named = {each.name: each for each in btf.records.values() if each.kind in (Kind.STRUCT, Kind.ENUM, Kind.TYPEDEF)}
    try:
        prototype = btf.records[btf.records[named["btf_trace_kfree_skb"].size].size]
        macros = {"TRACEPOINT_ARGUMENTS": len(prototype.rest) - 1}  # the first argument is the probe's data
        for name, members in _STRUCT_MEMBERS.items():
            offsets = dict(_member_offsets(btf, named[name]))
            macros |= {f"{name}_{member}".upper(): offsets[member] for member in members}
        subsystems = (each for name, each in named.items() if each.kind is Kind.ENUM and name.endswith("_drop_reason"))
        values = [value for each in (*subsystems, named["skb_drop_reason"]) for value in btf.enum(each).values]
    except KeyError as missing:
        raise Unavailable("tracing", f"this kernel has no {missing} in its BTF, which 'cilia trace' needs") from None
    return KernelFacts(macros, {number: name.removeprefix("SKB_DROP_REASON_") for name, number in values})


def _member_offsets(btf: Btf, record: Record, base: int = 0) -> Iterator[tuple[str, int]]:
    """Yield members with their offsets in bytes, also those of anonymous structs and unions."""
    for name, number, bits in record.rest:
        offset = base + (bits & 0xFF_FFFF) // 8
        if name:
            yield btf.text(name), offset
        elif btf.records[number].kind in (Kind.STRUCT, Kind.UNION):
            yield from _member_offsets(btf, btf.records[number], offset)
