"""Main loop of ``cilia-dns``: keeps one worker process running for each enabled role.

The agent enables a role (the TCP proxy or the name resolver) by writing its settings file.
"""

import logging
import resource
import time
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from services.dns.control import Control
from services.dns.role import Role
from services.dns.worker import HEARTBEAT_SECONDS, Worker

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 1.0
"""Delay after a worker has failed. A worker that was killed is replaced at once."""
FAILURE_SECONDS: Final = 10.0
"""Time for which the status shows a worker's failure."""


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
