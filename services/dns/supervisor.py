"""Main loop of ``cilia-dns``: keeps one worker process running for each enabled role.

The agent enables a role (the TCP proxy or the name resolver) by writing its settings file.
"""

import asyncio
import fcntl
import gc
import logging
import mmap
import os
import resource
import signal
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

import uvloop

from cilia.model.dns.files import STATUS_SOCKET
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import enter
from cilia.runtime.net.readiness import readable
from cilia.runtime.process.lifecycle import stop_on_signals, supervise
from services.dns.privileges import drop_capabilities, end_with_parent
from services.dns.role import Role

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 1.0
"""Delay after a worker has failed. A worker that was killed is replaced at once."""
FAILURE_SECONDS: Final = 10.0
"""Time for which the status shows a worker's failure."""
HEARTBEAT_SECONDS: Final = 1.0
MAX_MISSED_BEATS: Final = 5


class Worker:
    """The supervisor's handle of a worker.

    Args:
        close_others: Closes the inherited descriptors that do not belong to the role.
    """

    def __init__(self, role: Role, close_others: Callable[[], None]) -> None:
        self._missed = mmap.mmap(-1, 1)  # shared: the supervisor counts up, and the worker resets
        self._checked = time.monotonic()
        parent = os.getpid()
        gc.freeze()  # the collector would otherwise copy the pages that both processes share
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # the inherited handler would swallow it
        try:
            self.pid = os.fork()
            if not self.pid:
                self._run(role, close_others, parent)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

    def poll(self) -> int | None:
        """Reap the worker and return its exit code, or None while it runs. Kill it if it hangs."""
        pid, status = os.waitpid(self.pid, os.WNOHANG)
        if pid:
            return os.waitstatus_to_exitcode(status)
        if self._missed[0] > MAX_MISSED_BEATS:
            log.error("killing a DNS worker process that does not respond", extra={"pid": self.pid})
            os.kill(self.pid, signal.SIGKILL)
        elif time.monotonic() - self._checked >= HEARTBEAT_SECONDS:
            self._checked = time.monotonic()
            self._missed[0] += 1
        return None

    def stop(self) -> None:
        """Ask the worker to end. Its heartbeat stops, so the watchdog limits the time it takes."""
        os.kill(self.pid, signal.SIGTERM)

    def _run(self, role: Role, close_others: Callable[[], None], parent: int) -> NoReturn:
        try:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
            close_others()
            if role.netns:
                enter(role.netns)
            drop_capabilities(role.capabilities)
            end_with_parent(parent)
            uvloop.run(self._serve(role))
            os._exit(0)
        except Exception:
            log.exception("the DNS worker process configured by %s failed", role.path.name)
        finally:
            os._exit(1)  # never return into the supervisor's code

    async def _serve(self, role: Role) -> None:
        async with stop_on_signals(signal.SIGTERM) as stop:
            await supervise({role.path.stem: role.serve, "heartbeat": self._send_heartbeats}, stop=stop)

    async def _send_heartbeats(self) -> None:
        while True:
            self._missed[0] = 0
            await asyncio.sleep(HEARTBEAT_SECONDS)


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


@dataclass(slots=True)
class _Job:
    role: Role
    worker: Worker | None = None
    is_prepared: bool = False
    problem: str = ""
    failed_at: float = float("-inf")


def supervise_roles(directory: Path, roles: Mapping[str, type[Role]]) -> None:
    """Run the roles, given by file name, until a signal arrives or none of the files is left.

    Raises:
        Failure: The directory cannot be used.
    """
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with closing(Control(directory)) as control:
        _Supervisor(control).run({directory / name: role for name, role in roles.items()})
    log.info("stopped" if control.is_stopping else "stopped, because the node does not need this process")


class _Supervisor:
    def __init__(self, control: Control) -> None:
        self._control = control
        self._jobs: dict[Path, _Job] = {}
        self._retired: list[Worker] = []
        """Workers that finish their open connections."""

    def run(self, roles: Mapping[Path, type[Role]]) -> None:
        while True:
            self._retired = [worker for worker in self._retired if worker.poll() is None]
            for path, role in roles.items():
                if path.exists() and not self._control.is_stopping:
                    if path not in self._jobs:
                        self._jobs[path] = _Job(role(path))
                    self._ensure_worker(self._jobs[path])
                elif path in self._jobs:
                    self._stop_worker(self._jobs[path])
                    if not self._retired:
                        self._jobs.pop(path).role.remove()
            if not self._jobs:
                return
            problems = [text for job in self._jobs.values() for text in (job.problem, job.role.warning()) if text]
            self._control.wait(HEARTBEAT_SECONDS, problems)

    def _ensure_worker(self, job: _Job) -> None:
        name, now = job.role.path.stem, time.monotonic()
        if job.worker and (code := job.worker.poll()) is not None:
            log.warning("a DNS worker process exited, and will be replaced", extra={"role": name, "code": code})
            job.worker = None
            if code > 0:
                job.failed_at = now
        problem = (
            f"{name}: the worker failed; see the log of cilia-dns" if now - job.failed_at < FAILURE_SECONDS else ""
        )
        try:
            if job.role.prepare():
                self._stop_worker(job)
            job.is_prepared = True
        except (Failure, OSError) as error:
            problem = f"{name}: {error}"
        if job.is_prepared and not job.worker and now - job.failed_at >= RETRY_SECONDS:
            try:
                job.worker = Worker(job.role, lambda: self._close_others(job))
                log.info("started a DNS worker process", extra={"role": name, "pid": job.worker.pid})
            except OSError as error:
                problem = f"{name}: failed to start the worker: {error}"
        if problem and problem != job.problem:
            log.error("%s; will retry", problem)
        job.problem = problem

    def _stop_worker(self, job: _Job) -> None:
        if job.worker:
            job.worker.stop()
            self._retired.append(job.worker)
            job.worker = None

    def _close_others(self, own: _Job) -> None:
        self._control.close()
        for job in self._jobs.values():
            if job is not own:
                job.role.close()
