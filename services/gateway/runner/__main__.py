"""Takes one replica that the agent has asked for, and runs ``cilia-gateway`` until it is stopped.

The runner is root, and holds the replica's namespaces while the agent or the replica restarts. It
reads nothing from the replica. :mod:`cilia.envoy.runner_files` describes its files.
"""

import argparse
import fcntl
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.runner_files import NETNS_SOCKET, PROBLEM_FILE, RECORD_FILE, START_FILE, STOP_FILE, ReplicaRecord
from cilia.runtime.net.readiness import readable
from services.gateway.runner.sandbox import PRIVATE_DIRECTORY, die_with_parent, enter_sandbox

FIRST_USER: Final = 0x7000_0000
"""A replica's user ID is this plus its runner's PID. systemd assigns no IDs in that range."""
POLL_SECONDS: Final = 1.0
KILL_SECONDS: Final = 70.0
"""Time from SIGTERM to SIGKILL. A replica that does not hang ends its drain earlier."""
RESTART_SECONDS: Final = 3.0
"""Minimum time between two starts."""
INHERITED: Final = ("PATH", "PYTHON", "LD_LIBRARY_PATH", "SSL_CERT_", "LOCAL_CLUSTER_OF_CILIA")
"""Prefixes of the environment variables that a replica gets. Others may contain credentials."""


class Runner:
    """Runs the replica of the working directory."""

    def __init__(self) -> None:
        self._record = msgspec.json.decode(Path(RECORD_FILE).read_bytes(), type=ReplicaRecord)
        self._user, self._is_signalled = FIRST_USER + os.getpid(), False
        enter_sandbox(self._user, self._record.envoy)
        self._netns = os.open("/proc/self/ns/net", os.O_RDONLY)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(NETNS_SOCKET)
        self._listener.listen()
        signal.signal(signal.SIGTERM, self._note_signal)

    def run(self) -> None:
        """Start the replica whenever it is not running, until it is stopped or removed."""
        due = 0.0
        while self._is_wanted():
            if time.monotonic() < due:
                self._wait()
                continue
            due = time.monotonic() + RESTART_SECONDS
            code = self._supervise(self._start())
            if self._is_wanted():
                _report(f"cilia-gateway of {self._record.gateway} exited with code {code}, and is restarted")

    def _note_signal(self, *_: object) -> None:
        self._is_signalled = True
        with suppress(OSError):
            Path(STOP_FILE).touch()  # the agent then starts a successor during the drain

    def _is_wanted(self) -> bool:
        return Path(RECORD_FILE).exists() and not Path(STOP_FILE).exists() and not self._is_signalled

    def _start(self) -> subprocess.Popen[bytes]:
        flags = ("--directory", str(PRIVATE_DIRECTORY), "--envoy", self._record.envoy, *self._record.arguments)
        return subprocess.Popen(
            (sys.executable, "-P", "-m", "services.gateway", *flags),
            stdin=subprocess.DEVNULL,
            env={name: value for name, value in os.environ.items() if name.startswith(INHERITED)},
            cwd="/",
            user=self._user,
            group=self._user,
            extra_groups=(),
            start_new_session=True,
            preexec_fn=die_with_parent,  # noqa: PLW1509 (the runner has no threads)
        )

    def _supervise(self, child: subprocess.Popen[bytes]) -> int:
        process, kill_at = os.pidfd_open(child.pid), 0.0
        while not self._wait(process) and Path(RECORD_FILE).exists() and not 0 < kill_at < time.monotonic():
            if not kill_at and not self._is_wanted():
                os.kill(child.pid, signal.SIGTERM)
                kill_at = time.monotonic() + KILL_SECONDS
        os.killpg(child.pid, signal.SIGKILL)  # the child is not reaped yet, so its ID is not reused
        os.close(process)
        return child.wait()

    def _wait(self, *processes: int) -> bool:
        """Serve the socket for a moment. Return True if a process has exited."""
        ready = readable((self._listener.fileno(), *processes), POLL_SECONDS)
        if self._listener.fileno() in ready:
            with suppress(OSError), self._listener.accept()[0] as agent:
                socket.send_fds(agent, [b"\0"], [self._netns])
        return any(each in ready for each in processes)


def _claim_replica(directory: Path) -> bool:
    """Enter a directory that has no runner, and lock it until this process exits."""
    for request in directory.glob(f"*/{START_FILE}"):
        with suppress(FileNotFoundError, BlockingIOError):
            descriptor = os.open(request.parent, os.O_RDONLY)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                request.unlink()
            except OSError:
                os.close(descriptor)
                raise
            os.chdir(descriptor)
            return True
    return False


def _report(problem: str) -> None:
    sys.stderr.write(f"gateway runner: {problem}\n")
    with suppress(OSError):
        Path(PROBLEM_FILE).write_text(problem)


def main() -> None:
    """Run one replica, if the agent has asked for one."""
    parser = argparse.ArgumentParser(description="Run one replica of a gateway for the node's agent.")
    parser.add_argument("directory", type=Path, help="the subdirectory 'gateways' of the agent's state directory")
    if _claim_replica(parser.parse_args().directory):
        try:
            Runner().run()
        except (OSError, msgspec.DecodeError) as error:
            _report(f"failed to run cilia-gateway: {error}")
            sys.exit(1)


if __name__ == "__main__":
    main()
