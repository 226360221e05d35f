"""Schedules snapshot requests with jitter, backoff and limited concurrency. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final

from cilia.aliases import keep_old_names
from cilia.concurrency.backoff import Backoff
from cilia.table.shards import ResyncReason

MAX_IN_FLIGHT: Final = 8
"""Requests at once."""
CHUNK_SECONDS: Final = 3.0
"""Silence after which a request has failed: no chunk of its snapshot came for so long."""
FIRST_PAUSE_SECONDS: Final = 0.05
MAX_PAUSE_SECONDS: Final = 5.0
NEXT_BEACON_SECONDS: Final = 1.2
"""Time in which the next beacon comes, which clears most suspicions."""
PROOF_SECONDS: Final = 30.0
"""Time in which a quiet moment of the table may prove what was assumed."""
DELAY_SECONDS: Final = {
    ResyncReason.NEW: (0.0, 0.0),
    ResyncReason.GAP: (0.0, 0.2),
    ResyncReason.SUSPECT: (NEXT_BEACON_SECONDS, NEXT_BEACON_SECONDS + 3.0),
    ResyncReason.UNPROVEN: (PROOF_SECONDS, 2 * PROOF_SECONDS),
}
"""Time after which the first request is due, at random between the two: a beacon or a late delta
may spare it, and not all subscribers ask at once.
"""


@dataclass(slots=True)
class _Request:
    reason: ResyncReason
    due: float
    backoff: Backoff
    deadline: float | None = field(default=None)
    """Time at which it has failed, while it is in flight."""


class ResyncSchedule:
    """Requests by shard. Times are seconds of one monotonic clock."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._requests: dict[str, _Request] = {}

    def choose(self, stale: Mapping[str, ResyncReason], now: float) -> list[str]:
        """Return the shards to request now, each in flight until ``stale`` lacks it or it fails."""
        if not (stale or self._requests):
            return []
        for shard in [shard for shard in self._requests if shard not in stale]:
            del self._requests[shard]
        for shard, reason in stale.items():
            known = self._requests.get(shard)
            if known is None or (known.deadline is None and reason.value < known.reason.value):
                backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS, self._random.uniform)
                due = now + self._random.uniform(*DELAY_SECONDS[reason])
                self._requests[shard] = _Request(reason, due if known is None else min(due, known.due), backoff)
        for shard, request in self._requests.items():
            if request.deadline is not None and request.deadline <= now:
                self.fail(shard, now)
        free = self._free()
        chosen = [shard for shard, each in self._requests.items() if each.deadline is None and each.due <= now][:free]
        for shard in chosen:
            self._requests[shard].deadline = now + CHUNK_SECONDS
        return chosen

    def next_time(self) -> float | None:
        """Return when ``choose`` may next have something to do."""
        if not self._requests:
            return None
        times = [request.deadline for request in self._requests.values() if request.deadline is not None]
        if self._free():
            times += [request.due for request in self._requests.values() if request.deadline is None]
        return min(times, default=None)

    def _free(self) -> int:
        return MAX_IN_FLIGHT - sum(request.deadline is not None for request in self._requests.values())

    def progress(self, shard: str, now: float) -> None:
        """Note that a chunk of the snapshot has come."""
        request = self._requests.get(shard)
        if request is not None and request.deadline is not None:
            request.deadline = now + CHUNK_SECONDS

    def fail(self, shard: str, now: float) -> None:
        """Note that a request had no answer that helped: repeat it, later each time."""
        request = self._requests.get(shard)
        if request is not None:
            request.deadline = None
            request.due = now + request.backoff.next_seconds()

    def settle(self, shard: str) -> None:
        """Note that a request had its answer: another one of the shard begins anew."""
        self._requests.pop(shard, None)


keep_old_names(__name__)
