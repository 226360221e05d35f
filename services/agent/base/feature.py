"""Runs a feature of the agent, and rebuilds it alone when it fails.

The feature's subsystems are closed and opened again, as after a restart of the agent, and receive
the current state of the signals to which they subscribe. A delay applies only to the new loops. The
new subscriptions exist at once, so a pod or a change that must wait for it never passes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, TypeVar

from cilia.bus.rpc.calls import Calls
from cilia.contracts.agent import LoopStatus
from cilia.runtime.concurrency.subscriptions import Subscriptions
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop, LoopFailed, supervise
from services.agent.base.restarts import Restarts
from services.agent.base.subsystem import Group, MapEntryCounters, Subsystem, merge_loops

T = TypeVar("T")


class Feature(Subsystem):
    """Stands for the current subsystems of a feature. No other part may keep a reference to them.

    Args:
        open_group: Adds the subsystems to a group. If it raises, the core restarts.
    """

    def __init__(self, name: str, open_group: Callable[[Group], object], restarts: Restarts) -> None:
        self.name, self._open_group, self._restarts = name, open_group, restarts
        self._stack = ExitStack()
        self._open()

    def _open(self) -> None:
        self.group, self._metrics, self._subscriptions = Group(self._stack), Metrics(), Subscriptions(self.name)
        try:
            with self._subscriptions.recording():
                self._open_group(self.group)
        except BaseException:
            self.close()
            raise
        self._calls = {name: call for each in self.group.subsystems for name, call in each.calls().items()}
        self._entries = {name: read for each in self.group.subsystems for name, read in each.map_entries().items()}
        for each in self.group.subsystems:
            each.register_metrics(self._metrics)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that supervises the feature's loops."""
        return {f"feature {self.name}": self._run}

    async def _run(self) -> None:
        while True:
            subscriptions = self._subscriptions
            loops = {} if subscriptions.has_failed else merge_loops(self.group.subsystems)
            try:
                await supervise(loops | {f"{self.name} signals": subscriptions.watch}, stop=asyncio.Event())
            except LoopFailed as failure:
                delay_seconds = self._restarts.record(self.name, failure)
                self.close()
                self._open()
                self._subscriptions.replay()
            await asyncio.sleep(delay_seconds)

    def close(self) -> None:
        """End the subscriptions, and close the subsystems."""
        self._subscriptions.cancel()
        self._stack.close()

    def calls(self) -> Calls:
        """Return handlers that pass each call to the current subsystems."""
        return {name: (kind, partial(self._call, name)) for name, (kind, _) in self._calls.items()}

    def _call(self, name: str, request: Any) -> Awaitable[Any]:
        return self._subscriptions.await_if_healthy(self._calls[name][1], request)

    def register_metrics(self, metrics: Metrics) -> None:
        """Export the metrics of the current subsystems."""
        metrics.include(lambda: self._metrics)

    def map_entries(self) -> MapEntryCounters:
        """Return how full the maps of the current subsystems are."""
        return {name: partial(lambda name: self._entries[name](), name) for name in self._entries}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the statuses of the subsystems."""
        return self._collect(lambda each: each.statuses())

    def status_fields(self) -> Mapping[str, object]:
        """Return the fields of the subsystems."""
        return dict(self._collect(lambda each: each.status_fields().items()))

    def errors(self) -> Iterable[str]:
        """Return the errors of the subsystems."""
        return self._collect(lambda each: each.errors())

    def warnings(self) -> Iterable[str]:
        """Return the warnings of the subsystems."""
        return self._collect(lambda each: each.warnings())

    def why_unproven(self) -> str:
        """Return why the subsystems stop a rolling update."""
        return "; ".join(filter(None, (each.why_unproven() for each in self.group.subsystems)))

    def _collect(self, read: Callable[[Subsystem], Iterable[T]]) -> list[T]:
        return [item for each in self.group.subsystems for item in read(each)]
