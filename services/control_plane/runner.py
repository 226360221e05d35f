"""Runs one component, and restarts it after a failure as systemd would restart its process."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.diagnostics.logs import open_component_log
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.process.heap import free_frozen_garbage
from cilia.runtime.process.hosting import HOST, Host
from cilia.runtime.process.lifecycle import LoopFailed
from services.control_plane.settings import Component

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 1.0
MAX_BACKOFF_SECONDS: Final = 10.0


class Runner:
    """The state of one component across its restarts.

    Attributes:
        metrics: The component's metrics, or None while it is not running.
        find_problem: Returns the reason why the component is unhealthy, or an empty string.
    """

    def __init__(self, component: Component, stop: asyncio.Event) -> None:
        self.name = component.name
        self.restarts = 0
        self.metrics: Metrics | None = None
        self.find_problem: Callable[[], str] = lambda: "starting"
        self._component = component
        self._stop = stop

    async def run(self) -> None:
        """Run the component until the stop event is set. Each runner needs its own task.

        Raises:
            BadInput: The component refused its settings at its first start.
        """
        HOST.set(Host(self._stop, self._on_started, self._on_waiting))
        clock, delay_seconds = asyncio.get_running_loop().time, FIRST_BACKOFF_SECONDS
        while True:
            began = clock()
            await self._run_once()
            had_started, self.metrics = self.metrics is not None, None
            if clock() - began > MAX_BACKOFF_SECONDS:
                delay_seconds = FIRST_BACKOFF_SECONDS
            if await finishes_within(delay_seconds, self._stop.wait()):
                return
            if had_started:
                free_frozen_garbage()
            delay_seconds = min(2 * delay_seconds, MAX_BACKOFF_SECONDS)
            self.restarts += 1
            log.info("restarting the component")

    async def _run_once(self) -> None:
        open_component_log(self._component.config.log, self.name)
        problem = "stopped"
        try:
            await self._component.run(self._component.config)
        except Exception as error:  # a bug in one component must not stop the others
            cause = _root_cause(error)
            if isinstance(cause, Failure) and cause.exit_code == BadInput.exit_code and self._is_first_start():
                raise BadInput(self.name, str(error)) from error
            problem = f"failed: {error}" if isinstance(error, Failure) else f"failed: {error!r}"
            log.error("the component %s", problem, exc_info=not isinstance(cause, Failure))
        self.find_problem = lambda: problem

    def _is_first_start(self) -> bool:
        return self.metrics is None and not self.restarts

    def _on_waiting(self, problem: str) -> None:
        self.metrics, self.find_problem = None, lambda: problem

    def _on_started(self, metrics: Metrics, find_problem: Callable[[], str]) -> None:
        self.metrics, self.find_problem = metrics, find_problem


def _root_cause(error: BaseException) -> BaseException:
    while isinstance(error, LoopFailed) and error.__cause__:
        error = error.__cause__
    return error
