"""Records each BPF program's size and verifier complexity, so that growth is noticed.

``python -m tools.complexity`` prints the numbers for this kernel. ``--record`` writes them to
bpf/complexity.txt. ``--check`` exits 1 if a program is not recorded or has grown beyond the
tolerance. The numbers depend on the kernel, so each version, such as 6.18, has its own records. On
a version without records, the check prints a notice and passes.
"""

import argparse
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from cilia.kernel.datapath.features import reads_kernel_context
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load

ROOT: Final = Path(__file__).resolve().parent.parent
RECORDS: Final = ROOT / "bpf/complexity.txt"
HEAD: Final = (
    "# Cost of each program: instructions, those that the verifier looked at on all paths (it gives up at a million),\n"
    "# bytes of machine code. Written by `make complexity`, compared by `make check`.\n"
)
TOLERANCE: Final = 0.05
SLACK: Final = 16
"""Absolute growth that is always allowed, because some CPUs need a few more bytes per program."""
VARIABLES: Final = {
    "masquerades": 1,
    "has_host_firewall": 1,
    "has_egress_gateway": 1,
    "has_cilium_nodes": 1,
    "filters_frontends": 1,
    "deny_response_rate": 100,
    "marks_direct_flows": 1,
    "finds_route_source": 1,
    "yields_to_host": 1,
    "reads_ipsec": 1,
    "wireguard_port": 51871,
    "encrypts": 1,
    "is_strict": 1,
    "node_ipv4": 0xC0000201,
    "overlay_ifindex": 7,
    "reads_offload": reads_kernel_context(),
}
"""A configuration that enables the features, so that the verifier does not prune them."""


class Complexity(NamedTuple):
    """Cost of one program on one kernel."""

    instructions: int
    verified_instructions: int
    jited_bytes: int


class Row(NamedTuple):
    """Subject of a record: one program on one kernel."""

    kernel: str
    program: str


class BadRecord(Exception):
    """A line of bpf/complexity.txt is malformed."""


Records = Mapping[Row, Complexity]


def kernel_version() -> str:
    """Return the version whose stable releases share a verifier: 6.18 of 6.18.44.

    Other processors than x86-64 have other programs and machine code, so their name is appended:
    6.18-aarch64.
    """
    system = os.uname()
    found = re.match(r"\d+\.\d+", system.release)
    version = found[0] if found else system.release
    return version if system.machine == "x86_64" else f"{version}-{system.machine}"


def measure(file: Path | None = None) -> dict[Row, Complexity]:
    """Load an object, or else the TC objects; return each program's cost. Raises LoadFailed."""
    if file is None:
        return measure(OBJECTS_DIR / "egress.o") | measure(OBJECTS_DIR / "host.o") | measure(OBJECTS_DIR / "cilia.o")
    kernel = kernel_version()
    with load(file, LoadOptions(variables=VARIABLES)) as loaded:
        return {Row(kernel, name): Complexity(*program.info()[1:]) for name, program in sorted(loaded.programs.items())}


def parse(text: str) -> dict[Row, Complexity]:
    """Read records.

    Raises:
        BadRecord: A line has other fields.
    """
    records = {}
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("#") or not line.strip():
            continue
        match line.split():
            case ["kernel", *_]:
                continue
            case [kernel, program, *numbers] if len(numbers) == 3 and all(map(str.isdigit, numbers)):
                records[Row(kernel, program)] = Complexity(*map(int, numbers))
            case _:
                raise BadRecord(f"line {number} is not `kernel program` and three numbers: {line!r}")
    return records


def write(records: Records) -> None:
    """Replace the records."""
    RECORDS.write_text(HEAD + render(records))


def render(records: Records) -> str:
    """Return a table, as the records are kept."""
    lines: list[tuple[str, ...]] = [("kernel", "program", "instructions", "verified", "jited_bytes")]
    lines += [(*row, *map(str, records[row])) for row in sorted(records, key=_order)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "".join(
        "  ".join(
            cell.ljust(width) if at < 2 else cell.rjust(width)
            for at, (cell, width) in enumerate(zip(line, widths, strict=True))
        ).rstrip()
        + "\n"
        for line in lines
    )


def _order(row: Row) -> tuple[Sequence[int], str]:
    return [int(part) for part in re.findall(r"\d+", row.kernel)], row.program


def faults(recorded: Records, measured: Records) -> Iterator[str]:
    """Describe each program that grew too much, was added or was removed, on the measured
    kernel.
    """
    kernels = {row.kernel for row in measured}
    for row in sorted({row for row in recorded if row.kernel in kernels} | measured.keys()):
        before, now = recorded.get(row), measured.get(row)
        if before is None or now is None:
            yield f"{row.program}: {'not recorded' if before is None else 'recorded, but there is no such program'}"
            continue
        for name, was, is_ in zip(Complexity._fields, before, now, strict=True):
            if is_ > max(was * (1 + TOLERANCE), was + SLACK):
                yield f"{row.program}: {name} grew from {was} to {is_} ({is_ / was - 1:+.0%})"


def check(records: Records, measured: Records) -> int:
    """Compare, print, and return the exit status."""
    kernel = kernel_version()
    if not any(row.kernel == kernel for row in records):
        print(f"complexity: nothing is recorded for Linux {kernel}; run `make complexity` to record it")
        return 0
    found = list(faults(records, measured))
    for fault in found:
        print(f"complexity: {fault}")
    if found:
        print(
            "complexity: if the growth is intended, accept it with `make complexity`, on another kernel with "
            "`python -m tools.kernels --steps load --record`, and commit bpf/complexity.txt"
        )
    return int(bool(found))


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure the BPF programs' size and verifier complexity.")
    parser.add_argument("--check", action="store_true", help=f"exit 1 on growth beyond {TOLERANCE:.0%}% of the records")
    parser.add_argument("--record", action="store_true", help=f"write {RECORDS.relative_to(ROOT)}")
    options = parser.parse_args()
    records = parse(RECORDS.read_text()) if RECORDS.exists() else {}
    measured = measure()
    if options.check:
        return check(records, measured)
    print(render(measured), end="")
    if options.record:
        kept = {row: one for row, one in records.items() if row.kernel != kernel_version()}
        write(kept | measured)
    return 0


if __name__ == "__main__":
    sys.exit(main())
