"""Reads the CPU time, wake-ups and memory of processes, and sums them by kind, such as agent."""

import re
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cilia.cli.localcluster.procfs import cpu_seconds, resident_bytes


@dataclass(slots=True)
class Usage:
    """What all processes of one role used."""

    cpu_percent: float = 0.0
    """Share of one core."""
    wakeups_per_second: float = 0.0
    rss_megabytes: float = 0.0


class Meter:
    """Measures processes from its creation on. ``roles`` has the role of each process ID."""

    def __init__(self, roles: Mapping[int, str]) -> None:
        self._roles = roles
        self._began = time.monotonic()
        self._before = {pid: (cpu_seconds(pid), _count_wakeups(pid)) for pid in roles}

    def read(self) -> dict[str, Usage]:
        """Return the usage by role.

        Raises:
            OSError: A process has ended, so the cluster was not idle.
        """
        seconds, found = time.monotonic() - self._began, defaultdict[str, Usage](Usage)
        for pid, (cpu, wakeups) in self._before.items():
            usage = found[self._roles[pid]]
            usage.cpu_percent += 100 * (cpu_seconds(pid) - cpu) / seconds
            new = sum(count - wakeups.get(thread, 0) for thread, count in _count_wakeups(pid).items())
            usage.wakeups_per_second += new / seconds
            usage.rss_megabytes += resident_bytes(pid) / 1e6
        return dict(found)


def _count_wakeups(pid: int) -> dict[str, int]:
    """Return how often each thread has slept. Preemptions are left out: they depend on the load."""
    counts = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            status = (thread / "status").read_text()
            counts[thread.name] = int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[0])
    return counts
