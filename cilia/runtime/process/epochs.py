"""Runs a component afresh for each epoch of the servers file (:mod:`cilia.contracts.servers`).

A component may have been cut off together with the previous etcd, so nothing in its memory may
reach the next epoch. The process itself keeps running, because kubelet would delay its restart.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all
from cilia.runtime.configuration.servers_file import ServersFile
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.telemetry import TelemetryConfig
from cilia.runtime.errors import BadConfig, BadInput, Failure
from cilia.runtime.process.heap import free_frozen_garbage
from cilia.runtime.process.hosting import HOST, Host, open_stop_event

log = logging.getLogger(__name__)

C = TypeVar("C")

RETRY_SECONDS: Final = 1.0


def per_epoch(run: Callable[[C], Awaitable[None]]) -> Callable[[C], Awaitable[None]]:
    """Wrap a component's entry point. Without ``nats.servers_file``, it runs once."""

    async def run_epochs(config: Any) -> None:
        if config.nats.servers_file is None:
            await run(config)
            return
        async with open_stop_event() as stop:
            file = ServersFile(config.nats.servers_file)
            while True:
                with file.one_epoch():
                    await _Epoch(file, stop, config.telemetry).run(partial(run, config))
                if stop.is_set() or not file.is_fenced:
                    return
                file = ServersFile(file.path)
                free_frozen_garbage()

    return run_epochs


class _Epoch:
    """One run of a component. Until the component has started, this answers its health probes."""

    def __init__(self, file: ServersFile, stop: asyncio.Event, telemetry: TelemetryConfig) -> None:
        self._file, self._stop, self._host = file, stop, HOST.get()
        self._problem = ""
        self._has_started = False
        serving = serve_health(telemetry.listen, Metrics(), lambda: self._problem, tls=telemetry)
        self._health = asyncio.create_task(serving, name="health")

    async def run(self, component: Callable[[], Awaitable[None]]) -> None:
        """Run the component until the epoch ends or the process stops."""
        file, ended = self._file, asyncio.Event()
        file.epoch_ended.subscribe(ended.set)
        running = asyncio.create_task(self._start_with_retry(component, ended), name="component")
        following = asyncio.create_task(file.follow(), name="servers file")
        waits = [asyncio.create_task(event.wait(), name="stop") for event in (self._stop, ended)]
        try:
            await asyncio.wait([running, *waits], return_when=asyncio.FIRST_COMPLETED)
            ended.set()
            if self._has_started or running.done():
                await running
        except Failure as error:
            if not file.is_fenced:
                raise
            log.info("the component stopped at the end of its epoch: %s", error)
        finally:
            await cancel_all(running, following, self._health, *waits, again_seconds=CLEANUP_SECONDS)

    async def _start_with_retry(self, component: Callable[[], Awaitable[None]], ended: asyncio.Event) -> None:
        HOST.set(Host(ended, self._on_started))
        while not self._file.servers.etcd:
            self._report(self._file.explain_missing("etcd member"))
            await self._file.changed.wait()
        self._report("connecting to NATS and etcd")
        while True:
            try:
                await component()
                return
            except Failure as error:
                if self._has_started or isinstance(error, BadConfig | BadInput):
                    raise
                self._report(str(error), logging.WARNING)
            await asyncio.sleep(RETRY_SECONDS)

    def _report(self, reason: str, level: int = logging.INFO) -> None:
        self._problem = f"waiting to start: {reason}"
        log.log(level, "%s", self._problem)
        if self._host:
            self._host.on_waiting(self._problem)

    def _on_started(self, metrics: Metrics, find_problem: Callable[[], str]) -> None:
        self._has_started = True
        self._health.cancel()  # it frees the port before the component's tasks begin
        if self._host:
            self._host.on_started(metrics, find_problem)
