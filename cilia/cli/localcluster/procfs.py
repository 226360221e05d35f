"""Reads /proc to find a local cluster's processes, their ports and their resource use."""

import os
import time
from contextlib import suppress
from pathlib import Path

from cilia.cli.localcluster.state import StartedProcess


def start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot; None if it doesn't run.

    A process shows as a zombie once its first thread has ended. Its ports and file locks are free
    only when the other threads have ended too.
    """
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    state, threads, started = fields[0], int(fields[17]), int(fields[19])
    return None if state in "ZX" and threads <= 1 else started


def is_running(process: StartedProcess) -> bool:
    """Return True if the process is running. The start time guards against a reused PID."""
    return start_time(process.pid) == process.started


def cluster_env_marker(name: str) -> dict[str, str]:
    """Return the environment variable that identifies a cluster's processes without a state
    file.
    """
    return {"LOCAL_CLUSTER_OF_CILIA": name}


def marked_pids(name: str) -> set[int]:
    """Return the PIDs of the processes that have a cluster's environment variable.

    Unrelated processes in the cluster's namespaces are not included.
    """
    ((variable, value),) = cluster_env_marker(name).items()
    wanted = f"{variable}={value}".encode()
    found = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if wanted in (entry / "environ").read_bytes().split(b"\0"):
                    found.add(int(entry.name))
    return found


def tcp_ports(pid: int) -> tuple[int, ...]:
    """Return the local ports of a process's TCP sockets; none if it has ended."""
    inodes = set()
    try:
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                inodes.add(str(entry.readlink()).removeprefix("socket:[").removesuffix("]"))
        lines = [line for name in ("tcp", "tcp6") for line in Path(f"/proc/{pid}/net", name).read_text().splitlines()]
    except (FileNotFoundError, ProcessLookupError):
        return ()
    rows = (line.split() for line in lines)
    return tuple(sorted({int(row[1].rpartition(":")[2], 16) for row in rows if row[9] in inodes}))


def cpu_seconds(pid: int) -> float:
    """Return the processor time of a process's threads, to the nanosecond."""
    return time.clock_gettime(~pid << 3 | 2)  # CPUCLOCK_SCHED, linux/posix-timers.h


def resident_bytes(pid: int) -> int:
    """Return the resident set size of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
