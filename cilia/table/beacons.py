"""Schedules a table's beacons, the heartbeats that list recently changed shards. No I/O.

A periodic beacon covers the last few intervals, so that a subscriber can miss some and still detect
every change. A beacon after a batch covers only the time since the previous beacon. The list's size
is limited, because every agent receives it and most subscribe to none of those shards.

Once a whole window of beacons has repeated the same sequence, beacons become rare.
"""

from collections import deque
from typing import Final

BEACON_SECONDS: Final = 1.0
IDLE_BEACON_SECONDS: Final = 10.0
"""Interval of an idle table's beacons. All tables of a process send them at the same moment."""
BEACON_GAP_SECONDS: Final = 0.1
"""Least distance of beacons that follow batches."""
BEACON_WINDOW: Final = 10
"""Regular beacons over which one reaches back."""
HEADS_PER_SECOND: Final = 32
"""Shards that beacons name, in the long run: some 400 bytes a second to each agent."""
HEADS_AT_ONCE: Final = 1024
"""Shards that they name after a quiet time, as when a policy changes."""


class BeaconSchedule:
    """Sequences of the last beacons, and the time of the next regular one."""

    def __init__(self) -> None:
        self._marks: deque[int] = deque(maxlen=BEACON_WINDOW)  # sequences at the regular beacons
        self._regular_at = 0.0
        self._frequent_left = BEACON_WINDOW
        self._last = 0
        self._spared = float(HEADS_AT_ONCE)
        self._spared_at = 0.0

    def window(self, log_start: int) -> int:
        """Return the sequence that a regular beacon reaches back to."""
        return self._marks[0] if self._marks else log_start

    def seconds_left(self, now: float) -> float:
        """Return the time until the next regular beacon is due."""
        return max(0.0, self._regular_at - now)

    def note_activity(self) -> bool:
        """Make beacons frequent again. Return True if they were rare; then one is due now."""
        was_idle, self._frequent_left = self._frequent_left < 0, BEACON_WINDOW
        if was_idle:
            self._regular_at = 0.0
        return was_idle

    def is_regular(self, now: float, *, asked_for: bool) -> bool:
        """Tell whether the beacon that is sent now is a regular one."""
        return not asked_for or now >= self._regular_at

    def begin_interval(self, now: float, sequence: int, log_start: int) -> int:
        """Begin a regular beacon's interval at ``sequence``; return what it reaches back to."""
        self._frequent_left -= 1
        self._regular_at = now + BEACON_SECONDS
        if self._frequent_left < 0:
            self._regular_at += -self._regular_at % IDLE_BEACON_SECONDS
        since = self.window(log_start)
        self._marks.append(sequence)
        return since

    @property
    def last(self) -> int:
        """Sequence of the last beacon; changes after it were published by this leader."""
        return self._last

    def vouch_from(self, sequence: int) -> None:
        """Note that deltas up to ``sequence`` may not have been published."""
        self._last = sequence

    def room(self, now: float) -> int:
        """Return how many shards a beacon may name now."""
        self._spared = min(HEADS_AT_ONCE, self._spared + HEADS_PER_SECOND * (now - self._spared_at))
        self._spared_at = now
        return int(self._spared)

    def note(self, sequence: int, named: int) -> None:
        """Note a beacon at ``sequence`` that named so many shards."""
        self._last = sequence
        self._spared -= named
