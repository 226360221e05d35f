"""Lets a component run either in its own process, or with others in ``cilia-control-plane``.

A process has only one handler per signal, and one address for health probes. The shared process
(the *host*) therefore tells each component when to stop, and serves the health checks and metrics
of all components.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from signal import SIGINT, SIGTERM
from typing import Final

from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import stop_on_signals


@dataclass(frozen=True, slots=True)
class Host:
    """A component's link to the process that it shares with other components."""

    stop: asyncio.Event
    on_started: Callable[[Metrics, Callable[[], str]], None]
    on_waiting: Callable[[str], None] = lambda _: None
    """Called with the reason while the component waits for the servers of an epoch."""


HOST: Final[ContextVar[Host | None]] = ContextVar("host", default=None)


def open_stop_event() -> AbstractAsyncContextManager[asyncio.Event]:
    """Provide the event that is set when the component must stop."""
    host = HOST.get()
    return nullcontext(host.stop) if host else stop_on_signals(SIGTERM, SIGINT)


def report_started(metrics: Metrics, find_problem: Callable[[], str]) -> None:
    """Give the component's metrics and health check to its host, if it has one."""
    if host := HOST.get():
        host.on_started(metrics, find_problem)
