"""Checks before a cleanup that Cilium has stopped, and that the given paths are valid."""

import os
from contextlib import suppress
from pathlib import Path

from cilia.contracts.migration import CleanupRequest


def find_obstacle(request: CleanupRequest) -> str:
    """Return why the cleanup must not start, or an empty string."""
    for flag, path, wanted in (("--bpffs", request.bpffs, "bpf"), ("--cgroup", request.cgroup, "cgroup2")):
        if _file_system(Path(path)) != wanted:
            return f"{flag} {path} is not on a file system of the type {wanted}; 'findmnt -t {wanted}' lists them"
    if not Path(request.cni_directory).is_dir():
        return f"--cni-directory {request.cni_directory} is not a directory"
    agent = "" if request.is_dry_run else _find_agent()
    return agent and f"Cilium's agent is running ({agent}); stop it first"


def _file_system(path: Path) -> str:
    if not path.is_dir():
        return ""
    device = path.stat().st_dev
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        if line.split()[2] == f"{os.major(device)}:{os.minor(device)}":
            return line.partition(" - ")[2].split()[0]
    return ""


def _find_agent() -> str:
    """Find an agent in this network namespace. Its PID file would outlive a crash."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if (process / "comm").read_bytes() == b"cilium-agent\n" and (process / "ns/net").samefile(
                "/proc/self/ns/net"
            ):
                return f"process {process.name}"
    # The socket is also visible from another PID namespace.
    return "its API socket is open" if b"/cilium.sock\n" in Path("/proc/self/net/unix").read_bytes() else ""
