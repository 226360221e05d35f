"""Derives a remote cluster's status from how long it has been silent or disconnected. No I/O.

The timers count the seconds that a leader has observed, and never compare clocks. The count is
stored periodically for the next leader, so a timer can expire slightly late but never early.
"""

from typing import Final

from msgspec.structs import replace

from cilia.contracts.mesh import Reach, Remote, Standing

TICK_SECONDS: Final = 0.25
MAX_TICK_SECONDS: Final = 1.0
"""Maximum time that one tick counts. A longer tick means that this process was stalled."""
MIN_SAVE_SECONDS: Final = 2.0
SAVE_FRACTION: Final = 0.1
"""A timer is stored again when it has grown by both MIN_SAVE_SECONDS and this fraction."""


class Timers:
    """Tracks the time since a remote cluster's last pulse, and since its disconnection began.

    Args:
        silent_seconds: Time without a pulse after which the cluster's state becomes ``silent``.
    """

    def __init__(self, remote: Remote, standing: Standing, silent_seconds: float) -> None:
        self._remote = remote
        self._silent_seconds = silent_seconds
        self._silence = standing.silent_seconds
        self._left = standing.left_seconds if remote.leave_seconds else 0.0
        self.standing = standing
        """The status to store in etcd."""

    @property
    def age_seconds(self) -> float | None:
        """Seconds since the last pulse, or None if there has never been one."""
        return self._silence if self.standing.has_been_ready else None

    @property
    def is_forgotten(self) -> bool:
        """Whether ``forget_seconds`` has expired, so that its pods and backends must be removed."""
        return self._has_timed_out(self._remote.forget_seconds, self.standing.reach)

    @property
    def has_left(self) -> bool:
        """Whether the disconnection's grace period has expired, so that all data must be
        removed.
        """
        return 0 < self._remote.leave_seconds <= self._left

    def tick(self, seconds: float, *, has_pulsed: bool, contradiction: str, trouble: str, now_ns: int) -> None:
        """Advance the timers, and update the status.

        Args:
            has_pulsed: A pulse has arrived since the previous tick.
            contradiction: How the exported membership differs from the one at connection time.
            trouble: The reason to report if no pulses arrive.
        """
        seconds, previous = min(seconds, MAX_TICK_SECONDS), self.standing
        self._silence = 0.0 if has_pulsed else self._silence + seconds
        self._left += seconds if self._remote.leave_seconds else 0.0
        reach = Reach.REFUSED if contradiction else self._reachability(has_pulsed)
        since_ns = now_ns - int(self._silence * 1e9) if reach is Reach.SILENT else now_ns
        status = replace(
            previous,
            reach=reach,
            reason="" if reach is Reach.READY else contradiction or trouble,
            since_ns=previous.since_ns if reach is previous.reach and previous.since_ns else since_ns,
            is_draining=bool(self._remote.leave_seconds) or self._has_timed_out(self._remote.drain_seconds, reach),
            has_been_ready=previous.has_been_ready or has_pulsed,
        )
        silence = self._silence if reach is not Reach.READY else 0.0
        if (
            status != previous
            or _is_stale(previous.silent_seconds, silence)
            or _is_stale(previous.left_seconds, self._left)
        ):
            self.standing = replace(status, silent_seconds=silence, left_seconds=self._left)

    def _reachability(self, has_pulsed: bool) -> Reach:
        if has_pulsed or (self.standing.reach is Reach.READY and self._silence < self._silent_seconds):
            return Reach.READY
        return Reach.SILENT if self.standing.has_been_ready else Reach.CONNECTING

    def _has_timed_out(self, seconds: float, reach: Reach) -> bool:
        return reach is not Reach.READY and 0 < seconds <= self._silence


def _is_stale(stored: float, counted: float) -> bool:
    return counted < stored or counted - stored >= max(MIN_SAVE_SECONDS, stored * SAVE_FRACTION)
