"""Checks that the BPF programs fit the stack limit of Linux 6.1. Newer kernels are less strict.

The verifier allows a call chain 512 bytes and 8 frames. Linux 6.1 rounds each frame up to 32 bytes
(``check_max_stack_depth`` in kernel/bpf/verifier.c). Cilia's own limit is lower, so that another
compiler or a new feature still fits. A feature that needs more stack must become a separate stage
of the packet pipeline (bpf/lib/pipeline/stage.h).

``python -m tools.bpf_stack`` prints each program's deepest chain, and exits 1 if a chain is over
the limit. It reads the object files, so it also counts code that the verifier would prune. It
also exits 1 if a program uses more maps or functions than Linux 6.1 allows.
"""

import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.objects import OBJECTS_DIR

LIMIT: Final = 384
ALIGNMENT: Final = 32
FRAMES: Final = 6
MAX_MAPS: Final = 64
MAX_FUNCTIONS: Final = 256
SUBPROGRAMS: Final = ".text"
"""The ELF section of subprograms."""
INSTRUCTION_BYTES: Final = 8

_SECTION: Final = re.compile(r"^Disassembly of section (\S+):$", re.MULTILINE)
_FUNCTION: Final = re.compile(r"^([0-9a-f]+) <(?!LBB)(\w+)>:$", re.MULTILINE)
_ACCESS: Final = re.compile(r"\(r10 - (\w+)\)")
_POINTER: Final = re.compile(r"(r\d) = r10\n(?:(?!.*\t\1 ).*\n)*.*\t\1 \+= -(\w+)")
"""Matches a register that is set to a stack address, and captures the offset."""
_CALL: Final = re.compile(r"^ +(\d+):\t85 10 .*\tcall (-?\w+)(?:\n.*R_BPF_64_32\s+(\S+))?", re.MULTILINE)
"""Matches a BPF-to-BPF call: its instruction index, offset and relocation symbol."""
_CALLBACK: Final = re.compile(r"\tr\d = (\w+) ll\n.*R_BPF_64_64\s+\.text$", re.MULTILINE)
"""Address of a function that a helper such as bpf_loop() calls, in bytes."""
_LOAD: Final = re.compile(r"R_BPF_64_64\s+(\S+)")
_DATA: Final = re.compile(r" (\.(?:maps|rodata|data|bss)\S*)\t\w+ (\S+)$", re.MULTILINE)
"""Matches a map or variable in the symbol table: its section and its name."""

Place = tuple[str, int]
"""Section, and number of an instruction in it."""


@dataclass(frozen=True, slots=True)
class Function:
    """Function of an object; ``stack_bytes`` is its own frame."""

    name: str
    stack_bytes: int
    callees: frozenset[Place]
    symbols: frozenset[str]
    """Maps, variables and sections whose address it loads."""


Chain = tuple[Function, ...]


def depth(chain: Chain) -> int:
    """Return the bytes that Linux 6.1 counts for a chain of calls."""
    return sum(-(-max(each.stack_bytes, 1) // ALIGNMENT) * ALIGNMENT for each in chain)


def deepest_chains(file: Path, by: Callable[[Chain], int] = depth) -> list[Chain]:
    """Return each program's deepest call chain, measured with ``by`` (default: stack bytes)."""
    listing = subprocess.run(["llvm-objdump", "-dr", str(file)], capture_output=True, text=True, check=True).stdout
    functions = _functions(listing)

    def deepest(function: Function) -> Chain:
        return (function, *max((deepest(functions[callee]) for callee in function.callees), key=by, default=()))

    return [deepest(function) for (section, _), function in functions.items() if section != SUBPROGRAMS]


def count_faults(file: Path) -> Iterator[str]:
    """Describe each program with too many maps or functions. A section of variables is one map."""
    listing = subprocess.run(["llvm-objdump", "-drt", str(file)], capture_output=True, text=True, check=True).stdout
    functions = _functions(listing)
    map_of = {name: name if section == ".maps" else section for section, name in _DATA.findall(listing)}
    for start in (place for place in functions if place[0] != SUBPROGRAMS):
        reached = [start]
        for place in reached:
            reached.extend(functions[place].callees.difference(reached))
        maps = {map_of[name] for place in reached for name in functions[place].symbols & map_of.keys()}
        for kind, count, limit in (("maps", len(maps), MAX_MAPS), ("functions", len(reached), MAX_FUNCTIONS)):
            if count > limit:
                yield f"{count} of {limit} {kind}, too many: {functions[start].name}"


def _functions(listing: str) -> Mapping[Place, Function]:
    bodies = {name: (place, code) for place, name, code in _bodies(listing)}
    symbols = {SUBPROGRAMS: 0} | {name: start for name, ((_, start), _) in bodies.items()}
    return {
        place: Function(name, _stack_bytes(code), frozenset(_callees(code, symbols)), frozenset(_LOAD.findall(code)))
        for name, (place, code) in bodies.items()
    }


def _stack_bytes(code: str) -> int:
    offsets = [*_ACCESS.findall(code), *(offset for _, offset in _POINTER.findall(code))]
    return max((int(offset, 0) for offset in offsets), default=0)  # newer LLVM prints hexadecimal


def _callees(code: str, symbols: Mapping[str, int]) -> Iterator[Place]:
    yield from ((SUBPROGRAMS, int(address, 0) // INSTRUCTION_BYTES) for address in _CALLBACK.findall(code))
    for at, distance, symbol in _CALL.findall(code):
        start = symbols.get(symbol) if symbol else int(at)
        if start is not None:  # else it is a function of the kernel
            yield SUBPROGRAMS, start + int(distance, 0) + 1


def _bodies(listing: str) -> Iterator[tuple[Place, str, str]]:
    """Yield the place, the name and the instructions of each function."""
    _, *sections = _SECTION.split(listing)
    for section, text in zip(sections[::2], sections[1::2], strict=True):
        _, *parts = _FUNCTION.split(text)
        for address, name, code in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            yield (section, int(address, 16) // INSTRUCTION_BYTES), name, code


def main() -> int:
    files = sorted(OBJECTS_DIR.glob("*.o"))
    chains = [chain for file in files for chain in deepest_chains(file)]
    for chain in chains:
        calls = " > ".join(f"{each.name} {each.stack_bytes}" for each in chain)
        print(f"{depth(chain):3} of {LIMIT} bytes{', too deep' * (depth(chain) > LIMIT)}: {calls}")
    long = [chain for file in files for chain in deepest_chains(file, len) if len(chain) > FRAMES]
    for chain in long:
        print(f"{len(chain)} of {FRAMES} frames, too many: {' > '.join(each.name for each in chain)}")
    faults = [fault for file in files for fault in count_faults(file)]
    for fault in faults:
        print(fault)
    return int(bool(long or faults) or any(depth(chain) > LIMIT for chain in chains))


if __name__ == "__main__":
    sys.exit(main())
