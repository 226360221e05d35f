"""Records the running Envoy processes, which keep running when ``cilia-proxy`` exits.

A restarted ``cilia-proxy`` uses the records to take over the processes. A node's cleanup uses them
to stop the processes.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

MAX_ENVOYS: Final = 4
"""Maximum number of Envoy processes. Each has a slot, which determines its ports and sockets."""
LOOKUP_PIN: Final = "select_listener"
"""The BPF link of bpf/proxy.c, in the agent's pin directory."""


class EnvoyRecord(Struct, kw_only=True):
    """The data that a supervisor needs to adopt an Envoy that an earlier supervisor started."""

    pid: int
    birth: str
    """Boot ID and start time, which distinguish the process from later ones with the same PID."""
    fingerprint: str
    """Hash of the program and its options, followed by the ID of its container."""
    workers: int
    turn: int = 0
    """Activation order; 0 before activation. New connections go to the Envoy with the highest."""
    ports: dict[int, int] = msgspec.field(default_factory=dict)
    """Listener ID -> port."""
    grants: dict[int, frozenset[str]] = msgspec.field(default_factory=dict)
    """Listener ID -> tokens of the rules and secrets under which it may have open streams."""

    def open_process(self) -> int | None:
        """Return a pidfd that the caller owns, or None if the process has ended."""
        if read_birth(self.pid) == self.birth:
            with suppress(ProcessLookupError):
                return os.pidfd_open(self.pid)
        return None


def record_path(directory: Path, slot: int) -> Path:
    """Return the file of a slot's record."""
    return directory / f"envoy-{slot}.json"


def read_record(directory: Path, slot: int) -> EnvoyRecord | None:
    """Return a slot's record, or None if it is missing or damaged."""
    try:
        return msgspec.json.decode(record_path(directory, slot).read_bytes(), type=EnvoyRecord)
    except (OSError, ValueError, msgspec.DecodeError):
        return None


def read_birth(pid: int) -> str | None:
    """Return the boot ID and the start time of a process, or None if the process has ended."""
    try:
        state, *fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    return None if state == "Z" else f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()}/{fields[18]}"


def describe_exit(code: int) -> str:
    """Say how a process ended, given its return code as ``subprocess`` reports it."""
    return f"exited with code {code}" if code >= 0 else f"was ended by signal {-code}"


def kill_envoys(directory: Path) -> None:
    """Kill the recorded processes that the caller can see and may signal."""
    for slot in range(MAX_ENVOYS):
        if (record := read_record(directory, slot)) and (process := record.open_process()) is not None:
            with suppress(ProcessLookupError, PermissionError):
                signal.pidfd_send_signal(process, signal.SIGKILL)
            os.close(process)
