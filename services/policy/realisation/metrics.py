"""Metrics of how many nodes enforce the latest policy change, and how long they took."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.realisation import Realised
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.diagnostics.metrics import Histogram, Metrics

REFRESH_SECONDS: Final = 1.0
MAX_TIME_FRACTION: Final = 0.05
"""Maximum fraction of the time that is spent on computing the nodes' progress."""


class NewestRevision:
    """Caches the nodes' progress with the newest revision.

    It is recomputed after changes instead of on each scrape, because it may cover a million pods.

    Args:
        number: Returns the newest revision.
        find: Computes the nodes' progress with a revision.
        progressed: Notified on new revisions and acknowledgements.
        found: Called with each result.

    Attributes:
        progress: The latest result.
    """

    def __init__(
        self,
        number: Callable[[], Revision],
        find: Callable[[Revision], Awaitable[Realised]],
        progressed: Broadcast,
        found: Callable[[Realised], None],
    ) -> None:
        self._number = number
        self._find = find
        self._progressed = progressed
        self._found = found
        self.progress = Realised(Revision(0), complete=True)

    async def track_progress(self) -> None:
        """Keep ``progress`` up to date until cancelled."""
        while True:
            await self._progressed.wait_until(self._may_differ)
            started = time.monotonic()
            self.progress = await self._find(self._number())
            self._found(self.progress)
            await asyncio.sleep(max(REFRESH_SECONDS, (time.monotonic() - started) / MAX_TIME_FRACTION))

    def _may_differ(self) -> bool:
        return not self.progress.complete or self.progress.revision != self._number()


class PropagationHistogram:
    """A histogram of the time from accepting a revision until a node enforces it.

    Args:
        traceparent: Returns the trace context of a revision, for exemplars.
        is_leading: Returns True on the leader. Only the leader records samples, because all
            replicas receive the same acknowledgements.
    """

    def __init__(self, traceparent: Callable[[Revision], str], is_leading: Callable[[], bool]) -> None:
        self._traceparent = traceparent
        self._is_leading = is_leading
        self._revision = Revision(0)
        self._awaited: set[NodeName] = set()
        self.histogram = Histogram()

    def record_samples(self, progress: Realised) -> None:
        """Record one sample for each node that a revision initially affected. Skip unknown times
        (0).
        """
        if progress.revision != self._revision:
            self._revision = progress.revision
            self._awaited = {*progress.stragglers, *(each.node for each in progress.nodes)}
        for each in progress.nodes:
            if each.node in self._awaited and each.milliseconds and self._is_leading():
                self.histogram.observe(each.milliseconds / 1000, self._traceparent(progress.revision))
            self._awaited.discard(each.node)


def register_metrics(metrics: Metrics, newest: Callable[[], Realised], propagation: PropagationHistogram) -> None:
    """Register the gauges of up-to-date and lagging nodes, and the propagation histogram."""
    text = "affected nodes that enforce the newest policy revision"
    metrics.gauge("policy_realised_nodes", text, lambda: len(newest().nodes))
    text = "affected nodes that do not enforce the newest policy revision yet"
    metrics.gauge("policy_stragglers", text, lambda: len(newest().stragglers))
    text = "seconds from accepting a policy change until a node enforced it"
    metrics.histogram("cilia_policy_propagation_seconds", text, propagation.histogram)
