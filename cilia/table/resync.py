"""Schedules a subscriber's requests for a fresh copy (snapshot) of a table. No I/O.

The requests use jitter, backoff and limited concurrency.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.table.shards import ResyncReason

MAX_IN_FLIGHT: Final = 8
"""Maximum number of concurrent snapshot requests."""
CHUNK_SECONDS: Final = 3.0
"""A request fails if no chunk of its snapshot arrives for this long."""
FIRST_PAUSE_SECONDS: Final = 0.05
MAX_PAUSE_SECONDS: Final = 5.0
NEXT_BEACON_SECONDS: Final = 1.2
"""Time to wait for the next beacon, which usually shows that a suspected loss did not happen."""
PROOF_SECONDS: Final = 30.0
"""Time to wait for a busy table to calm down, so that a beacon can confirm the assumed sequence."""
DELAY_SECONDS: Final = {
    ResyncReason.NEW: (0.0, 0.0),
    ResyncReason.GAP: (0.0, 0.2),
    ResyncReason.SUSPECT: (NEXT_BEACON_SECONDS, NEXT_BEACON_SECONDS + 3.0),
    ResyncReason.UNPROVEN: (PROOF_SECONDS, 2 * PROOF_SECONDS),
}
"""Range of the random delay before the first request. A beacon or a late delta may make the request
unnecessary, and the jitter keeps subscribers from all sending theirs at once.
"""


@dataclass(slots=True)
class _Request:
    reason: ResyncReason
    due: float
    backoff: Backoff
    deadline: float | None = field(default=None)
    """The time at which the request times out; None unless it is in flight."""


class ResyncSchedule:
    """Requests by shard. Times are seconds of one monotonic clock."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._requests: dict[str, _Request] = {}

    def choose(self, stale: Mapping[str, ResyncReason], now: float) -> list[str]:
        """Return the shards to request now. Each is in flight until it fails or leaves
        ``stale``.
        """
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
        free = self._free_slots()
        chosen = [shard for shard, each in self._requests.items() if each.deadline is None and each.due <= now][:free]
        for shard in chosen:
            self._requests[shard].deadline = now + CHUNK_SECONDS
        return chosen

    def next_time(self) -> float | None:
        """Return when ``choose`` may next have something to do."""
        if not self._requests:
            return None
        times = [request.deadline for request in self._requests.values() if request.deadline is not None]
        if self._free_slots():
            times += [request.due for request in self._requests.values() if request.deadline is None]
        return min(times, default=None)

    def _free_slots(self) -> int:
        return MAX_IN_FLIGHT - sum(request.deadline is not None for request in self._requests.values())

    def progress(self, shard: str, now: float) -> None:
        """Extend a request's deadline, because a chunk of its snapshot has arrived.

        A request that has timed out resumes, because a retry would discard the late response.
        """
        request = self._requests.get(shard)
        if request is not None and (request.deadline is not None or (request.backoff.failures and self._free_slots())):
            request.deadline = now + CHUNK_SECONDS

    def fail(self, shard: str, now: float) -> None:
        """Schedule a retry with backoff, because a request got no usable response."""
        request = self._requests.get(shard)
        if request is not None:
            request.deadline = None
            request.due = now + request.backoff.next_seconds()

    def settle(self, shard: str) -> None:
        """Complete a request. The next request for the shard starts without backoff."""
        self._requests.pop(shard, None)
