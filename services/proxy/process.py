"""Starts, inspects and kills an Envoy process, or adopts it from a previous ``cilia-proxy``."""

import os
import random
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Self

import msgspec

from cilia.envoy.processes import EnvoyRecord, describe_exit, read_birth, read_record, record_path
from cilia.kernel.datapath.system_calls import copy_socket
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.readiness import readable
from services.proxy import launcher
from services.proxy.access_pipe import ENVOY_DIRECTORY
from services.proxy.library import open_library
from services.proxy.resources.stream_reports import AddressPort, pipe_name

_INHERITED: Final = ("PATH", "LOCAL_CLUSTER_OF_CILIA")
"""Other variables may hold credentials. A local cluster finds its processes by the second."""
_FIN_IS_QUEUED: Final = ("04", "09", "0B")
"""FIN_WAIT1, LAST_ACK and CLOSING. A FIN counts as a byte."""


class EnvoyProcess:
    """A process and its record. ``pidfd`` becomes readable when the process ends."""

    def __init__(self, directory: Path, slot: int, record: EnvoyRecord, pidfd: int) -> None:
        self.slot = slot
        self.record = record
        self.pidfd = pidfd
        self.stream_pipe = _make_stream_pipe(directory, slot)
        self._path = record_path(directory, slot)
        self._saved = b""
        self._child: subprocess.Popen[bytes] | None = None

    @classmethod
    def adopt(cls, directory: Path, slot: int) -> Self | None:
        """Return a slot's process, or delete the record if the process has ended."""
        if (record := read_record(directory, slot)) and (pidfd := record.open_process()) is not None:
            return cls(directory, slot, record, pidfd)
        record_path(directory, slot).unlink(missing_ok=True)
        return None

    @classmethod
    def start(cls, directory: Path, slot: int, *, command: Sequence[str], fingerprint: str, workers: int) -> Self:
        """Start a process in the thread's network namespace. Raises OSError."""
        pipe = _make_stream_pipe(directory, slot)
        environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        with open_library() as library:
            child = subprocess.Popen(
                [sys.executable, "-I", "-S", launcher.__file__, *command],
                stdin=subprocess.PIPE,
                bufsize=0,
                cwd=pipe.parent,
                env=environment | {"LD_PRELOAD": f"/proc/self/fd/{library}"},
                pass_fds=(library,),
                start_new_session=True,
            )
        assert child.stdin
        record = EnvoyRecord(pid=child.pid, birth=read_birth(child.pid) or "", fingerprint=fingerprint, workers=workers)
        process = cls(directory, slot, record, os.pidfd_open(child.pid))
        process._child = child
        try:
            with child.stdin:
                process.save()
                child.stdin.write(b"\n")
        except OSError:
            process.release()
            raise
        return process

    @property
    def has_ended(self) -> bool:
        """Return True if the process has exited."""
        return bool(readable([self.pidfd]))

    def save(self) -> None:
        """Write the record if it has changed. Raises OSError."""
        if (encoded := msgspec.json.encode(self.record)) != self._saved:
            replace_file(self._path, encoded)
            self._saved = encoded

    def kill(self) -> None:
        """Kill the process."""
        if self.pidfd < 0:
            return
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(self.pidfd, signal.SIGKILL)

    def release(self) -> str:
        """Delete the record of a process that has ended, and describe how it ended."""
        os.close(self.pidfd)
        self.pidfd = -1
        with suppress(OSError):
            self._path.unlink()
        return describe_exit(self._child.wait()) if self._child else "ended"

    @property
    def max_descriptors(self) -> int:
        """Size of the table of descriptors. Listing /proc/PID/fd would need another capability."""
        size = re.search(r"FDSize:\s*(\d+)", Path(f"/proc/{self.record.pid}/status").read_text())
        return int(size[1]) if size else 0

    def tcp_sockets(self, *, sample: int = 0) -> Iterator[socket.socket]:
        """Yield a copy of each TCP socket, valid until the next one. Raises OSError.

        Args:
            sample: Try only this many random descriptors.
        """
        numbers = range(3, self.max_descriptors)
        for number in random.sample(numbers, sample) if 0 < sample < len(numbers) else reversed(numbers):
            if (opened := copy_socket(self.pidfd, number)) is None:
                continue
            with opened:
                if opened.proto == socket.IPPROTO_TCP:
                    yield opened

    def connections_with_unsent_data(self) -> Iterator[tuple[AddressPort, AddressPort]]:
        """Yield their local and remote ends, even if Envoy has closed them. Raises OSError."""
        for table in Path(f"/proc/{self.record.pid}/net").glob("tcp*"):
            for line in table.read_text().splitlines()[1:]:
                _, local, remote, state, queues, *_ = line.split()
                if int(queues.partition(":")[0], 16) > (state in _FIN_IS_QUEUED):
                    yield _parse_end(local), _parse_end(remote)


def _parse_end(text: str) -> AddressPort:
    """Parse an end in /proc/net/tcp, which prints each 32 bits of an address as a number."""
    address, _, port = text.partition(":")
    words = (int(address[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(address), 8))
    return ip_address(b"".join(words)), int(port, 16)


def _make_stream_pipe(directory: Path, slot: int) -> Path:
    path = directory / ENVOY_DIRECTORY / pipe_name(slot)
    with suppress(FileExistsError):
        os.mkfifo(path)
    path.chmod(0o666)  # only root and Envoy can reach it
    return path


def listens_on(opened: socket.socket) -> set[tuple[int, int]]:
    """Return the ports and families that a socket accepts. Envoy listens once it has the rules."""
    if not opened.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return set()
    address, port, *_ = opened.getsockname()
    is_dual = address == "::" and not opened.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    return {(port, opened.family), (port, socket.AF_INET if is_dual else opened.family)}


def listener_of(opened: socket.socket) -> int | None:
    """Return the mark that a connection inherited from its listener (services.proxy.steering)."""
    if opened.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return None
    return opened.getsockopt(socket.SOL_SOCKET, socket.SO_MARK) & 0xFFFF_FFFF


def ends_of(opened: socket.socket) -> tuple[AddressPort, ...]:
    """Return the local and the remote end of a connection."""
    with suppress(OSError):  # it is not connected
        return tuple((ip_address(each[0]), each[1]) for each in (opened.getsockname(), opened.getpeername()))
    return ()
