"""Derives Envoy's threads, heap and connections from the settings and the process's limits."""

import math
import os
import resource
from pathlib import Path
from typing import Final, NamedTuple

from services.gateway.config import Config

CGROUP: Final = Path("/sys/fs/cgroup")
"""In a container, this is its own cgroup. On a host it is the root, which has no limits."""
DEFAULT_WORKERS: Final = 4
DEFAULT_MEMORY_MIB: Final = 1024
MIN_MEMORY_MIB: Final = 64
HEAP_SHARE: Final = 0.6
"""The rest is for Envoy's code, socket buffers and the supervisor."""
CONNECTIONS_PER_MIB: Final = 48


class Limits(NamedTuple):
    """What Envoy may use."""

    workers: int
    memory_mib: int
    connections: int


def find_limits(config: Config, cgroup: Path = CGROUP) -> Limits:
    """Return the limits. A client needs two descriptors, and a third remains for idle backends."""
    quota, memory = _read_numbers(cgroup / "cpu.max"), _read_numbers(cgroup / "memory.max")
    workers = min(len(os.sched_getaffinity(0)), math.ceil(quota[0] / quota[1]) if quota else DEFAULT_WORKERS)
    heap = max(int(memory[0] * HEAP_SHARE) >> 20, MIN_MEMORY_MIB) if memory else DEFAULT_MEMORY_MIB
    heap = config.max_memory_mib or heap
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    return Limits(config.workers or workers, heap, min(heap * CONNECTIONS_PER_MIB, max_files // 3))


def _read_numbers(path: Path) -> list[int]:
    try:
        return [int(word) for word in path.read_text().split()]
    except (OSError, ValueError):  # "max"
        return []
