"""Standalone script that runs probe.c with bcc, under the system's Python and without Cilia.

Its arguments are compiler flags. It prints one JSON line once it is attached, and one per poll. It
exits when its standard input closes, so it never outlives its parent.
"""

import json
import os
import select
import struct
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

EXIT_NO_BCC: Final = 69
"""Exit code without bcc (EX_UNAVAILABLE)."""
POLL_SECONDS: Final = 0.5
_DROP_SITE: Final = struct.Struct("=QII")
_TYPES_HEADER: Final = """\
#define CONFIG_BPF_SYSCALL 1
#define LINUX_VERSION_CODE 0
#define KERNEL_VERSION(...) 0
#define PAGE_SIZE 4096
#define NULL ((void *)0)
#define __always_inline inline __attribute__((always_inline))
#define __aligned_u64 __u64 __attribute__((aligned(8)))
typedef __SIZE_TYPE__ size_t, uintptr_t;
typedef unsigned __wsum;
""" + "".join(
    f"typedef __INT{bits}_TYPE__ s{bits}, __s{bits}; typedef __UINT{bits}_TYPE__ u{bits}, __u{bits}, __be{bits};\n"
    for bits in (8, 16, 32, 64)
)
_STUB_HEADERS: Final = (
    *(f"linux/{name}" for name in ("bpf_common", "log2", "types", "version")),
    *(f"uapi/linux/{name}" for name in ("bpf", "if_packet")),
    "asm/page",
)


def make_headers(directory: Path) -> None:
    """Write stubs for the kernel headers that bcc includes, so that the real ones are not
    needed.
    """
    for name, text in {"linux/kconfig": _TYPES_HEADER, **dict.fromkeys(_STUB_HEADERS, "")}.items():
        path = directory / "include" / f"{name}.h"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def _poll_drops(probe: Any, reported: Counter[bytes]) -> Iterator[tuple[str, int, bool, str, int]]:
    """Yield (function, reason, is_in_pod, headers, count) for the drops since the last poll."""
    counted = Counter({bytes(site): count.value for site, count in probe["overflow"].items()}) - reported
    reported += counted
    for drop, count in (Counter(map(bytes, probe["drops"].values())) + counted).items():
        location, reason, is_in_pod = _DROP_SITE.unpack_from(drop)
        yield probe.ksym(location).decode(), reason, bool(is_in_pod), drop[_DROP_SITE.size :].hex(), count


def main() -> int:
    """Trace until the input ends; return the exit code."""
    try:
        from bcc import BPF
    except ImportError:
        return EXIT_NO_BCC
    with tempfile.TemporaryDirectory() as headers:
        make_headers(Path(headers))
        os.environ["BCC_KERNEL_SOURCE"] = headers
        probe = BPF(text=Path(__file__).with_name("probe.c").read_text(), cflags=["-w", *sys.argv[1:]])
    print("[]", flush=True)
    reported = Counter[bytes]()
    while not select.select([sys.stdin], [], [], POLL_SECONDS)[0]:  # noqa: TID251 (descriptor 0)
        print(json.dumps([*_poll_drops(probe, reported)]), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
