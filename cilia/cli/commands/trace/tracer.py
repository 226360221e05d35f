"""Starts the bcc subprocess that traces a pod's drops, and parses its output.

bcc is a distribution package, outside any virtual environment. The PyPI package of that name is
unrelated.
"""

import asyncio
import os
import struct
import time
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from ipaddress import IPv6Address
from subprocess import PIPE
from tempfile import TemporaryFile
from typing import Final

import msgspec

from cilia.cli.commands.trace.kernel import VMLINUX, read_facts
from cilia.contracts.kernel_drops import EndpointPlace, KernelDrop
from cilia.contracts.protocols import protocol_name
from cilia.kernel.datapath.btf import Btf
from cilia.kernel.datapath.drops import child
from cilia.runtime.errors import Unavailable

SYSTEM_PYTHON: Final = "/usr/bin/python3"
LINE_BYTES: Final = 1 << 20
_HEADERS: Final = struct.Struct("=16s16s4sI")
"""The fields of ``struct drop`` in probe.c that follow the drop site."""
_Row = tuple[str, int, bool, str, int]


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
