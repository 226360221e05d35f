"""Runs the health checks of the Service backends that are assigned to this node.

The agent repeats each result to the loadbalancer component until that component publishes the
backend's new state.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final
from weakref import WeakValueDictionary

from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import ReportHealth
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.keyed_loops import KeyedLoops
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.service_health.results import CheckResults, Target, targets_of

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 256
MAX_PER_SERVICE: Final = 32
"""Maximum concurrent checks per Service, so that hung backends cannot starve other Services."""
MAX_PER_NAMESPACE: Final = 128
"""Maximum concurrent checks per namespace, because a tenant can create many hanging Services."""
GAP_SECONDS: Final = 0.002
"""Minimum time between the starts of two checks. Beyond that rate, check intervals grow."""
MAX_REPORTED: Final = 256
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.2, 2.0


@dataclass(slots=True)
class CheckCounters:
    """Counters of active checks."""

    passed: int = counter("backend health checks that passed")
    failed: int = counter("backend health checks that failed")
    skipped: int = counter("backend health checks that were inconclusive")


class Checker:
    """Runs this node's active health checks. The supervisor runs ``probes.run`` and ``report``.

    Args:
        probe: Returns why a backend fails, or an empty string if it passes.
        send: Calls ``loadbalancer.health``.
        notify: Called with a backend and its probe result when its health starts to differ from the
            backends table.
    """

    def __init__(
        self,
        node: NodeName,
        probe: Callable[[Target], Awaitable[str]],
        send: Callable[[ReportHealth], Awaitable[object]],
        notify: Callable[[Target, str], None],
    ) -> None:
        self._node, self._probe, self._send, self._notify = node, probe, send, notify
        self._findings: dict[Target, CheckResults] = {}
        self._news: dict[Target, CheckResults] = {}
        self._due = Wakeup()
        self._gap = asyncio.Lock()
        self._turns = asyncio.Semaphore(MAX_CONCURRENT)
        self._shares = WeakValueDictionary[str, asyncio.Semaphore]()
        self.probes = KeyedLoops(self._check_periodically)
        self.counters = CheckCounters()
        self.last_error = ""

    def update_service(self, _name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        """Start and stop checks after a Service has changed."""
        if not (self._findings or (after and after.service.balancing.check)):
            return
        wanted = targets_of(after, self._node)
        for target in targets_of(before, self._node).keys() - wanted:
            del self._findings[target]
            self._news.pop(target, None)
            self.probes.set(target, is_wanted=False)
        for target, passes in wanted.items():
            self._findings.setdefault(target, CheckResults(passes)).passes_in_table = passes
            self._queue_if_changed(target)
            self.probes.set(target, is_wanted=True)

    async def report(self) -> None:
        """Report results that differ from the backends table to the loadbalancer, until
        cancelled.
        """
        while True:
            await self._due.wait()
            backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
            while self._news:
                await self._report_batch()
                await backoff.sleep()
            self.last_error = ""

    async def _report_batch(self) -> None:
        some = {target: self._news.pop(target) for target in list(islice(self._news, MAX_REPORTED))}
        self._news |= some  # move them to the end of the queue
        failing = tuple(target.backend for target, finding in some.items() if not finding.passes)
        passing = tuple(target.backend for target, finding in some.items() if finding.passes)
        try:
            await self._send(ReportHealth(self._node, failing, passing))
        except (Refused, Unavailable) as error:
            self.last_error = f"failed to report the health of {len(some)} backends, will retry: {error}"
        else:
            self.last_error = ""

    async def _check_periodically(self, target: Target) -> None:
        clock, interval = asyncio.get_running_loop().time, target.check.interval_seconds
        share = self._shares.setdefault(target.backend.service, asyncio.Semaphore(MAX_PER_SERVICE))
        namespace = target.backend.service.partition("/")[0]
        namespace_share = self._shares.setdefault(f"{namespace}/", asyncio.Semaphore(MAX_PER_NAMESPACE))
        await asyncio.sleep(random.uniform(0, interval))
        while True:
            async with share, namespace_share, self._turns:
                async with self._gap:
                    await asyncio.sleep(GAP_SECONDS)
                began = clock()
                try:
                    self._record_result(target, await self._probe(target))
                except OSError as error:
                    log.debug("skipped the health check of backend %s: %s", target.backend.address, error)
                    self.counters.skipped += 1
            await asyncio.sleep(began + interval - clock())

    def _record_result(self, target: Target, failure: str) -> None:
        self.counters.passed += not failure
        self.counters.failed += bool(failure)
        if finding := self._findings.get(target):
            finding.record_result(target.check, has_passed=not failure)
            if finding.needs_report and target not in self._news:
                self._notify(target, failure)
            self._queue_if_changed(target)

    def _queue_if_changed(self, target: Target) -> None:
        if self._findings[target].needs_report:
            self._news[target] = self._findings[target]
            self._due.set()
        else:
            self._news.pop(target, None)
