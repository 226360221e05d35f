"""Schedules the heartbeats (*beacons*) from which a table's subscribers detect lost updates.

A beacon lists the partitions (*shards*) of the table that changed recently. The list's size is
limited, because every agent receives it, and most agents need none of those shards. No I/O.
"""

from collections import deque
from typing import Final

BEACON_SECONDS: Final = 1.0
IDLE_BEACON_SECONDS: Final = 10.0
"""Interval of an idle table's beacons. All tables of a process send them at the same moment."""
BEACON_GAP_SECONDS: Final = 0.1
"""Minimum interval between the beacons that follow batches of deltas."""
BEACON_WINDOW: Final = 10
"""Number of beacon intervals that a periodic beacon covers."""
HEADS_PER_SECOND: Final = 32
"""Sustained rate at which beacons may list shards: about 400 bytes a second to each agent."""
HEADS_AT_ONCE: Final = 1024
"""Burst of shards that beacons may list after a quiet period, for example when a policy changes."""


class BeaconSchedule:
    """Tracks the sequences of recent beacons, and when the next periodic beacon is due.

    A periodic beacon covers the last few intervals, so that a subscriber can miss some beacons and
    still detect every change. A beacon that follows a batch of updates covers only the time since
    the previous beacon. Beacons become rare once the table has been unchanged for all covered
    intervals.
    """

    def __init__(self) -> None:
        self._marks: deque[int] = deque(maxlen=BEACON_WINDOW)  # sequences at the regular beacons
        self._regular_at = 0.0
        self._frequent_left = BEACON_WINDOW
        self._last = 0
        self._spared = float(HEADS_AT_ONCE)
        self._spared_at = 0.0

    def window(self, log_start: int) -> int:
        """Return the sequence at which the range covered by a periodic beacon starts."""
        return self._marks[0] if self._marks else log_start

    def seconds_left(self, now: float) -> float:
        """Return the time until the next periodic beacon is due."""
        return max(0.0, self._regular_at - now)

    def note_activity(self) -> bool:
        """Make beacons frequent again. Return True if they were rare; then one is due now."""
        was_idle, self._frequent_left = self._frequent_left < 0, BEACON_WINDOW
        if was_idle:
            self._regular_at = 0.0
        return was_idle

    def is_regular(self, now: float, *, asked_for: bool) -> bool:
        """Return True if a beacon sent now counts as the periodic beacon."""
        return not asked_for or now >= self._regular_at

    def begin_interval(self, now: float, sequence: int, log_start: int) -> int:
        """Record a periodic beacon at ``sequence``, and return the start of the range it covers."""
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
        """Record that deltas up to ``sequence`` may not have been published."""
        self._last = sequence

    def room(self, now: float) -> int:
        """Return the maximum number of shards that a beacon may list now."""
        self._spared = min(HEADS_AT_ONCE, self._spared + HEADS_PER_SECOND * (now - self._spared_at))
        self._spared_at = now
        return int(self._spared)

    def note(self, sequence: int, named: int) -> None:
        """Record that a beacon at ``sequence`` listed ``named`` shards."""
        self._last = sequence
        self._spared -= named
