"""Spreads the reconnects of a large cluster's agents over time. No I/O.

A server that gets all agents' handshakes and subscriptions at once answers pings too late. The
agents then disconnect and begin again, so the overload lasts unless they slow down. Ordinary
backoff does not slow them, because each successful handshake resets it.
"""

from collections import deque
from typing import Final

SECONDS_PER_NODE: Final = 0.001
MAX_SECONDS: Final = 60.0
MAX_DOUBLINGS: Final = 4
RECENT_SECONDS: Final = 120.0


class ReconnectSpread:
    """Each recent handshake doubles the spread. Attempts on a server that is down do not."""

    def __init__(self) -> None:
        self._handshakes = deque[float](maxlen=MAX_DOUBLINGS)

    def note_handshake(self, now: float) -> None:
        """Record a handshake, whatever its outcome."""
        self._handshakes.append(now)

    def seconds(self, nodes: int, now: float) -> float:
        """Return the maximum random delay before the next attempt."""
        recent = sum(now - each < RECENT_SECONDS for each in self._handshakes)
        return min((nodes << recent) * SECONDS_PER_NODE, MAX_SECONDS)
