"""Schedules WireGuard handshakes in advance, so that traffic does not have to wait for them.
No I/O.

A handshake fails if the peer does not know the sender's key yet, or if both ends start at the same
moment. WireGuard then retries only after 5 s. A node therefore starts handshakes before traffic
moves to a WireGuard device, and when a peer has a new key. The node with the lower public key goes
first.
"""

from collections.abc import Iterable, Set
from itertools import islice
from typing import Final

RETRY_SECONDS: Final = 5.0
YIELD_SECONDS: Final = 0.5
"""Time for which the end with the higher key waits for the other end's greeting."""
BATCH_SIZE: Final = 256
"""Handshakes started at once. The kernel queues at most 4,096 responses."""


class Handshakes:
    """The schedule of one device."""

    def __init__(self, own_key: str) -> None:
        self.own_key = own_key
        self._greetings: dict[str, float] = {}
        self._retries: dict[str, float] = {}

    @property
    def has_pending_handshakes(self) -> bool:
        """Whether :meth:`take_due` has to be called again soon."""
        return bool(self._greetings)

    def add_peers(self, peers: Iterable[str], now: float) -> None:
        """Schedule one handshake with each of these new peers."""
        self._greetings |= {key: now + YIELD_SECONDS * (self.own_key > key) for key in peers}

    def take_due(self, needed: Set[str], now: float) -> list[str]:
        """Return the peers to contact now. ``needed`` are retried for as long as they are given."""
        self._retries = {key: self._retries.get(key, now) for key in needed if self.own_key < key}
        schedule = sorted((at, key) for key, at in (self._retries | self._greetings).items() if at <= now)
        due = [key for _, key in islice(schedule, BATCH_SIZE)]
        for key in due:
            self._greetings.pop(key, None)
            self._retries[key] = now + RETRY_SECONDS
        return due
