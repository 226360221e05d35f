"""Publishes a busy table in batches, because waking up is half of an agent's cost for a delta."""

import asyncio
from typing import Final, TypeVar

from cilia.table.publisher import TablePublisher

K = TypeVar("K")
V = TypeVar("V")

CALM_PER_SECOND: Final = 20
BURST: Final = 200
PAUSE_SECONDS: Final = 0.25


class ChurnPublisher(TablePublisher[K, V]):
    """Collects changes for PAUSE_SECONDS while the rate of deltas stays above CALM_PER_SECOND.

    No beacon is sent during the pause, so subscribers do not request the collected changes.
    """

    _drained_at = 0.0
    """Time at which all deltas so far would have been sent at the calm rate (a leaky bucket)."""

    async def _publish_batch(self) -> None:
        allowance = BURST / CALM_PER_SECOND
        if self._drained_at - self._clock() > allowance:
            await asyncio.sleep(PAUSE_SECONDS)
        before = self.counters.deltas
        await super()._publish_batch()
        now, seconds = self._clock(), (self.counters.deltas - before) / CALM_PER_SECOND
        self._drained_at = min(max(self._drained_at, now) + seconds, now + allowance + 1)
