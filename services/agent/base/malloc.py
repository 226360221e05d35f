"""Makes glibc's allocator return freed memory to the kernel.

Loading BPF programs, reading large maps and decoding snapshots need megabytes for a moment. By
default, glibc keeps much of that memory, in a separate arena for each thread.
"""

import ctypes
import gc
from typing import Final

from cilia.kernel.datapath.map_types import kernel_btf
from cilia.runtime.concurrency.backoff import Backoff

M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
LARGE_BYTES: Final = 1 << 20
YOUNG_OBJECTS: Final = 10_000
"""More than the tuples of a snapshot's block, which are freed before they are scanned."""
FIRST_TRIM_SECONDS, MAX_TRIM_SECONDS = 1.0, 30.0
_libc = ctypes.CDLL(None)


def limit_heap() -> None:
    """Keep large tables out of the heap, where they leave holes, and let all threads share it.

    The threads rarely contend for the one arena, because of the GIL.
    """
    if hasattr(_libc, "mallopt"):
        _libc.mallopt(M_ARENA_MAX, 1)
        _libc.mallopt(M_MMAP_THRESHOLD, LARGE_BYTES)
        _libc.mallopt(M_TRIM_THRESHOLD, 2 * LARGE_BYTES)


def collect_rarely() -> None:
    """Start Python's garbage collector less often. Most of the agent's objects form no cycles."""
    gc.set_threshold(YOUNG_OBJECTS, 3)


async def trim_heap() -> None:
    """Release free pages, often after the start and rarely later, until cancelled."""
    backoff = Backoff(FIRST_TRIM_SECONDS, MAX_TRIM_SECONDS)
    while True:
        kernel_btf.cache_clear()  # only needed while maps are being opened
        if hasattr(_libc, "malloc_trim"):
            _libc.malloc_trim(ctypes.c_size_t(0))
        await backoff.sleep()
