"""Checks that BPF headers include only headers of their own layer or of a lower layer.

``python -m tools.bpf_layers`` exits 1 if a header is outside the known folders, includes a higher
layer, is part of an include cycle, or does not compile on its own. The last rule keeps a header
from using a higher layer that its includer happened to include first.
"""

import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path, PurePosixPath
from typing import Final

from tools.build import CLANG_FLAGS, ROOT, include_flags

LAYERS: Final = (
    "maps",
    "lib/base",
    "lib/envoy",
    "lib/lookup",
    "lib/parse",
    "lib/table",
    "lib/ct",
    "lib/trace",
    "lib/scratch",
    "lib/emit",
    "lib/nat",
    "lib/lb",
    "lib/socket",
    "lib/nodeport",
    "lib/dns",
    "lib/policy",
    "lib/host",
    "lib/egress_nat",
    "lib/fast",
    "lib/pipeline",
)
"""Folders below bpf/, lowest first. A header may include its own folder and those before it."""
_INCLUDE: Final = re.compile(r'^#include "([^"]+)"', re.MULTILINE)

Includes = Mapping[str, list[str]]
"""Path of a header below bpf/ -> the headers that it includes."""


def read_includes(root: Path) -> Includes:
    """Read the includes of all headers in bpf/maps and bpf/lib."""
    bpf = root / "bpf"
    headers = sorted([*bpf.glob("maps/**/*.h"), *bpf.glob("lib/**/*.h")])
    return {str(header.relative_to(bpf)): _INCLUDE.findall(header.read_text()) for header in headers}


def order_faults(includes: Includes) -> Iterator[str]:
    """Yield a message for each header that breaks the order of the layers."""
    for header, included in includes.items():
        folder = _folder(header)
        if folder not in LAYERS:
            yield f"bpf/{header}: {folder} is not a layer; move the header or add the folder to tools/bpf_layers.py"
            continue
        allowed = LAYERS[: LAYERS.index(folder) + 1]
        for other in included:
            if _folder(other) not in allowed:
                yield f"bpf/{header}: includes {other}, which is above the layer {folder}"
    try:
        TopologicalSorter(includes).prepare()
    except CycleError as error:
        yield f"include cycle: {' -> '.join(reversed(error.args[1]))}"


def compile_faults(root: Path, includes: Includes) -> Iterator[str]:
    """Yield the compiler's first error for each header that does not compile on its own."""
    command = ["clang", *CLANG_FLAGS, "-Wno-unused", *include_flags(root), "-fsyntax-only", "-xc", "-"]
    for header in includes:
        result = subprocess.run(command, input=f'#include "{header}"\n', capture_output=True, text=True, check=False)
        if result.returncode:
            error = next((line for line in result.stderr.splitlines() if "error:" in line), result.stderr)
            yield f"bpf/{header}: does not compile on its own: {error}"


def _folder(header: str) -> str:
    return str(PurePosixPath(header).parent)


def main() -> int:
    includes = read_includes(ROOT)
    faults = [*order_faults(includes), *compile_faults(ROOT, includes)]
    for fault in faults:
        print(fault)
    return int(bool(faults))


if __name__ == "__main__":
    sys.exit(main())
