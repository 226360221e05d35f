"""Starts the bcc subprocess that traces a pod's drops, and parses its output.

bcc is a distribution package, outside any virtual environment. The PyPI package of that name is
unrelated.
"""

import asyncio
import os
import struct
import time
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv6Address
from pathlib import Path
from subprocess import PIPE
from tempfile import TemporaryFile
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.kernel_drops import EndpointPlace, KernelDrop
from cilia.contracts.protocols import protocol_name
from cilia.kernel.datapath.btf import Btf, Kind, Record
from cilia.kernel.datapath.drops import child
from cilia.runtime.errors import Unavailable

SYSTEM_PYTHON: Final = "/usr/bin/python3"
LINE_BYTES: Final = 1 << 20
_HEADERS: Final = struct.Struct("=16s16s4sI")
"""The fields of ``struct drop`` in probe.c that follow the drop site."""
_Row = tuple[str, int, bool, str, int]
VMLINUX: Final = Path("/sys/kernel/btf/vmlinux")
_STRUCT_MEMBERS: Final = {
    "sk_buff": ("dev", "sk", "head", "protocol", "network_header"),
    "net_device": ("ifindex", "nd_net"),
    "sock_common": ("skc_net",),
    "net": ("net_cookie",),
}


async def trace_drops(place: EndpointPlace) -> AsyncGenerator[list[KernelDrop], None]:
    """Yield an empty list once the probe is attached, and then the new drops twice a second.

    Raises:
        Unavailable: bcc is not installed, or the kernel rejects the probe.
    """
    python = os.environ.get("CILIA_BCC_PYTHON") or SYSTEM_PYTHON
    missing = Unavailable(
        "tracing",
        f"cannot import bcc in {python}; install python3-bpfcc, or set CILIA_BCC_PYTHON to a Python that has it",
    )
    if not os.access(python, os.X_OK):
        raise missing
    facts = read_facts(Btf(VMLINUX.read_bytes()))
    macros = (f"-D{name}={value}" for name, value in {**facts.macros, **_macros_of(place)}.items())
    command = (python, "-I", "-Wignore", child.__file__, *macros)
    with TemporaryFile("w+", errors="replace") as errors:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, stderr=errors, limit=LINE_BYTES
        )
        assert process.stdout is not None
        try:
            while (line := await process.stdout.readline()).endswith(b"\n"):
                yield [decode_drop(row, facts.reasons) for row in msgspec.json.decode(line, type=list[_Row])]
            code = await process.wait()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
        errors.seek(0)
        said = [line for line in errors if line.strip()]
    why = next((line for line in said if "error:" in line), "".join(said[-1:])).strip()
    raise missing if code == child.EXIT_NO_BCC else Unavailable("tracing", why or f"bcc exited with code {code}")


def _macros_of(place: EndpointPlace) -> dict[str, object]:
    def words(address: str) -> str:
        return ",".join(f"{word}u" for word in struct.unpack("=4I", IPv6Address(address or 0).packed))

    return {
        "POD_NETNS": place.netns_cookie,
        "NODE_NETNS": place.node_netns_cookie,
        "POD_LINK": place.ifindex,
        "POD_IPV4": words(place.ipv4 and f"::ffff:{place.ipv4}"),
        "POD_IPV6": words(place.ipv6),
    }


def decode_drop(row: _Row, reasons: Mapping[int, str]) -> KernelDrop:
    """Decode the subprocess's row for a group of identical drops."""
    function, reason, is_in_pod, headers, packets = row
    drop = KernelDrop(time.time_ns(), packets, reasons.get(reason, str(reason)), function, is_in_pod)
    if not any(packed := bytes.fromhex(headers)):
        return drop
    *addresses, transport, number = _HEADERS.unpack(packed)
    source, destination = (str(each.ipv4_mapped or each) for each in map(IPv6Address, addresses))
    ports = struct.unpack("!HH", transport)
    return msgspec.structs.replace(
        drop,
        protocol=protocol_name(number).lower(),
        source=source,
        destination=destination,
        source_port=ports[0],
        destination_port=ports[1],
    )


# Reads struct offsets and drop reasons from the kernel's BTF, for ``cilia trace``.
#
# The probe that traces packet drops needs both, and they differ between kernel versions.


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
