"""A forked worker process of ``cilia-dns``, and the watchdog that kills it if it hangs."""

import asyncio
import gc
import logging
import mmap
import os
import signal
import time
from collections.abc import Callable
from typing import Final, NoReturn

import uvloop

from cilia.runtime.net.netns import enter
from cilia.runtime.process.lifecycle import stop_on_signals, supervise
from services.dns.privileges import drop_capabilities, end_with_parent
from services.dns.role import Role

log = logging.getLogger(__name__)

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
