"""Publishes a table's updates in fewer NATS messages while the table changes rapidly.

This saves CPU time on every node, because waking the agent is half the cost of a message.
"""

import asyncio
from typing import Final, TypeVar

from cilia.table.beacons import BEACON_GAP_SECONDS, BEACON_SECONDS
from cilia.table.publisher import TablePublisher

K = TypeVar("K")
V = TypeVar("V")

CALM_PER_SECOND: Final = 20
BURST: Final = 200
PAUSE_SECONDS: Final = 0.25
BEACON_BURST: Final = 20


class SparseBeaconPublisher(TablePublisher[K, V]):
    """Sends one beacon a second after a burst of BEACON_BURST. Deltas are not delayed.

    It suits tables whose readers do not urgently wait for the sequence of an unchanged shard.
    """

    _counted = 0
    _calm_at = 0.0
    """Time at which all beacons so far would have been sent at one a second (a leaky bucket)."""

    def _beacon_gap(self) -> float:
        now, sent = self._clock(), self.counters.beacons - self._counted
        self._counted += sent
        self._calm_at = max(self._calm_at, now) + sent * BEACON_SECONDS
        return min(max(self._calm_at - now - BEACON_BURST * BEACON_SECONDS, BEACON_GAP_SECONDS), BEACON_SECONDS)


class ChurnPublisher(SparseBeaconPublisher[K, V]):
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
