"""The agent's side of :mod:`cilia.envoy.runner_files`."""

import fcntl
import logging
import os
import secrets
import shutil
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import Final, Self

import msgspec

from cilia.envoy import runner_files as files
from cilia.envoy.runner_files import ReplicaRecord

log = logging.getLogger(__name__)

START_SECONDS: Final = 20.0
"""Time after which a request that no runner has taken counts as failed."""
SOCKET_SECONDS: Final = 1.0
NOT_STARTED: Final = "its runner did not start; check the unit cilia-gateway.socket, or the node's proxy container"


class ReplicaRunner:
    """One replica's directory and network namespace.

    Attributes:
        netns: A link to the agent's descriptor of the namespace, so the path outlives the agent.
    """

    def __init__(self, directory: Path, record: ReplicaRecord) -> None:
        self.record, self._directory = record, directory
        self.pod = f"{record.gateway}-{directory.name}"
        self.netns = directory / "netns"
        self._descriptor: int | None = None
        self._child: Popen[bytes] | None = None
        self._since = time.monotonic()

    @classmethod
    def start(cls, parent: Path, record: ReplicaRecord, *, starts_process: bool) -> Self:
        """Ask for a new replica. Unless ``starts_process``, systemd or a container runs it."""
        runner = cls(directory := parent / secrets.token_hex(3), record)
        directory.mkdir(0o700, parents=True)
        try:
            (directory / files.RECORD_FILE).write_bytes(msgspec.json.encode(record))
            (directory / files.START_FILE).touch()
            if starts_process:
                command = (sys.executable, "-P", "-m", files.RUNNER_MODULE, str(parent))
                runner._child = Popen(command, stdin=DEVNULL, cwd="/", start_new_session=True)
            else:
                with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as systemd:
                    systemd.connect_ex(files.SYSTEMD_SOCKET)  # a container finds the file instead
        except OSError:
            runner.remove()
            raise
        return runner

    @classmethod
    def adopt_all(cls, parent: Path) -> Iterator[Self]:
        """Yield the replicas of the previous agent, and remove those with damaged records."""
        for directory in parent.glob("*/"):
            try:
                record = msgspec.json.decode((directory / files.RECORD_FILE).read_bytes(), type=ReplicaRecord)
                (runner := cls(directory, record)).netns.unlink(missing_ok=True)
            except (OSError, ValueError, msgspec.DecodeError) as error:
                log.warning("failed to read the gateway replica in %s, replacing it: %s", directory, error)
                shutil.rmtree(directory, ignore_errors=True)
            else:
                runner.open_netns()
                yield runner

    @property
    def age_seconds(self) -> float:
        """Time since this agent started or adopted the replica."""
        return time.monotonic() - self._since

    @property
    def has_netns(self) -> bool:
        """Whether ``netns`` can be opened."""
        return self._descriptor is not None

    def is_stopping(self) -> bool:
        """Return True if the replica was told to drain."""
        return (self._directory / files.STOP_FILE).exists()

    def has_ended(self) -> bool:
        """Return True if the runner has exited, or has not started in time."""
        if (self._directory / files.START_FILE).exists():
            return self.age_seconds > START_SECONDS
        try:
            with suppress(FileNotFoundError), self._opened() as directory:
                fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def read_problem(self) -> str:
        """Return the runner's latest failure, if it had one."""
        with suppress(OSError):
            return (self._directory / files.PROBLEM_FILE).read_text(errors="replace")
        return NOT_STARTED if (self._directory / files.START_FILE).exists() else ""

    def clear_problem(self) -> None:
        """Forget the runner's latest failure."""
        (self._directory / files.PROBLEM_FILE).unlink(missing_ok=True)

    def open_netns(self) -> None:
        """Get the network namespace, if the runner offers it. It may block for SOCKET_SECONDS."""
        with suppress(OSError), self._opened() as directory, socket.socket(socket.AF_UNIX) as runner:
            runner.settimeout(SOCKET_SECONDS)
            runner.connect(f"/proc/self/fd/{directory}/{files.NETNS_SOCKET}")  # at most 107 bytes
            for descriptor in socket.recv_fds(runner, 1, 1)[1]:
                try:
                    self.netns.symlink_to(Path("/proc/self/fd").resolve() / str(descriptor))
                except OSError:
                    os.close(descriptor)
                    raise
                self._descriptor = descriptor

    def stop(self) -> None:
        """Have the replica drain its connections and exit."""
        (self._directory / files.STOP_FILE).touch()

    def remove(self) -> None:
        """Remove the files, which also ends a runner that is still there."""
        shutil.rmtree(self._directory, ignore_errors=True)
        self.close()
        if self._child:
            self._child.poll()

    def close(self) -> None:
        """Release the network namespace. The replica keeps running."""
        if self._descriptor is not None:
            with suppress(OSError):
                self.netns.unlink()
            os.close(self._descriptor)
            self._descriptor = None

    @contextmanager
    def _opened(self) -> Iterator[int]:
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            yield descriptor
        finally:
            os.close(descriptor)
