"""Schedules WireGuard handshakes in advance, so that traffic does not have to wait for them.
No I/O.

A handshake fails if the peer does not know the sender's key yet, or if both ends start at the same
moment. WireGuard then retries only after 5 s. A node therefore starts handshakes before traffic
moves to a WireGuard device, and when a peer has a new key. The node with the lower public key goes
first.

Traffic can still make the other end start at the same moment. Both ends therefore check a new
peer until it has a session, and restart a handshake that has stalled.
"""

import math
from collections.abc import Iterable, Set
from itertools import islice
from typing import Final, NamedTuple

from services.agent.features.wireguard.driver import Device

RETRY_SECONDS: Final = 5.0
YIELD_SECONDS: Final = 0.5
"""Time for which the end with the higher key waits for the other end's greeting."""
BATCH_SIZE: Final = 256
"""Handshakes started at once. The kernel queues at most 4,096 responses."""
CHECK_SECONDS: Final = 0.5
"""Interval of the checks of a new peer. It exceeds the round-trip time between two nodes."""
MAX_CHECKS: Final = 30
"""Ends the checks of a node that is down."""
CROSSED_BYTES: Final = 148 + 92
"""One handshake initiation and one response, without the keepalive that confirms a session.

wireguard-go can process both messages concurrently. It then reports a complete handshake, but
cannot decrypt the peer's packets for 15 s. The peer may see no problem.
"""


class _Check(NamedTuple):
    due: float
    remaining: int
    received_bytes: int = 0
    """The peer's counter at the previous check."""


class Handshakes:
    """The schedule of one device."""

    def __init__(self, own_key: str) -> None:
        self.own_key = own_key
        self._greetings: dict[str, float] = {}
        self._retries: dict[str, float] = {}
        self._checks: dict[str, _Check] = {}

    @property
    def next_due(self) -> float:
        """The time of the next greeting or check, or infinity."""
        return min((*self._greetings.values(), *(each.due for each in self._checks.values())), default=math.inf)

    def add_peers(self, peers: Iterable[str], now: float) -> None:
        """Schedule one handshake with each of these new peers."""
        self._greetings |= {key: now + YIELD_SECONDS * (self.own_key > key) for key in peers}

    def check_peers(self, peers: Iterable[str], now: float) -> None:
        """Schedule the checks of these new peers."""
        self._checks |= dict.fromkeys(peers, _Check(now + CHECK_SECONDS, MAX_CHECKS))

    def take_due(self, needed: Set[str], now: float) -> list[str]:
        """Return the peers to contact now. ``needed`` are retried for as long as they are given."""
        self._retries = {key: self._retries.get(key, now) for key in needed if self.own_key < key}
        schedule = sorted((at, key) for key, at in (self._retries | self._greetings).items() if at <= now)
        due = [key for _, key in islice(schedule, BATCH_SIZE)]
        for key in due:
            self._greetings.pop(key, None)
            self._retries[key] = now + RETRY_SECONDS
        return due

    def take_stalled(self, device: Device, now: float) -> list[str]:
        """Return the new peers whose handshake has to start again.

        Such a peer has sent a handshake message, and then nothing for a whole interval, although
        there is no session. A peer that has sent nothing is down, or will greet this node when it
        learns the node's key.
        """
        stalled = []
        for key in [key for key, check in self._checks.items() if check.due <= now]:
            check, received = self._checks.pop(key), device.received_bytes.get(key, 0)
            if key not in device.peers or (key in device.handshakes and received != CROSSED_BYTES):
                continue
            if received and received == check.received_bytes:
                stalled.append(key)
                received = 0  # the restart resets the counter
            if check.remaining > 1:
                self._checks[key] = _Check(now + CHECK_SECONDS, check.remaining - 1, received)
        return stalled
