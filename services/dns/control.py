"""Waits for the inputs of the ``cilia-dns`` supervisor: signals, file changes, status requests."""

import fcntl
import os
import signal
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cilia.model.dns.files import STATUS_SOCKET
from cilia.runtime.errors import Failure
from cilia.runtime.net.readiness import readable


class Control:
    """Locks the directory and waits for events.

    Raises:
        Failure: The directory cannot be used, or another process has locked it.
    """

    def __init__(self, directory: Path) -> None:
        self.is_stopping = False
        try:
            self._directory = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            fcntl.flock(self._directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
            (directory / STATUS_SOCKET).unlink(missing_ok=True)
            short_path = f"/proc/self/fd/{self._directory}/{STATUS_SOCKET}"  # at most 107 bytes
            self._status = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            self._status.bind(short_path)
            self._status.listen()
        except BlockingIOError:
            raise Failure(f"directory = '{directory}': another cilia-dns already uses it") from None
        except OSError as error:
            advice = "run as root, on the subdirectory 'dns' that the agent creates in its state_directory"
            raise Failure(f"directory = '{directory}': {error.strerror}; {advice}") from error
        self._signals, self._signals_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(self._signals_writer, warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGIO):
            signal.signal(number, self._on_signal)
        with suppress(OSError):  # without dnotify, the next round sees the change
            fcntl.fcntl(self._directory, fcntl.F_NOTIFY, fcntl.DN_CREATE | fcntl.DN_DELETE | fcntl.DN_MULTISHOT)

    def wait(self, timeout_seconds: float, problems: Iterable[str]) -> None:
        """Wait for one event. Answer a status request with ``problems``."""
        if self._signals in readable([self._signals, self._status.fileno()], timeout_seconds):
            os.read(self._signals, 4096)
        with suppress(OSError), self._status.accept()[0] as client:
            client.send("\n".join(problems).encode(errors="replace"), socket.MSG_DONTWAIT)

    def close(self) -> None:
        """Close this process's descriptors. In a worker, that leaves the supervisor's lock."""
        signal.set_wakeup_fd(-1)
        self._status.close()
        for descriptor in (self._directory, self._signals, self._signals_writer):
            os.close(descriptor)

    def _on_signal(self, number: int, _frame: object) -> None:
        self.is_stopping |= number in (signal.SIGTERM, signal.SIGINT)
