"""Ranks the nodes that could answer ARP and NDP for a Service address, by rendezvous hashing.
No I/O.

A node without a NATS connection ranks below a connected node, because its data may be stale.
A drained or cordoned node reports the same state. It therefore announces an address only if no
other node can.
"""

from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

HASH_GROUPS: Final = 32
"""Number of groups in which addresses are assigned. It limits how many nodes advertise."""
SKEW_STEPS: Final = 14
STEP_SECONDS: Final = 0.025
DOUBT_SECONDS: Final = 15.0


class ConnectionState(IntEnum):
    """The state of a node's connection to the bus.

    Only CONNECTED against CUT_OFF affects the ranking. Nodes notice a cluster-wide outage or
    recovery at different moments, and IN_DOUBT keeps addresses from moving during that time.
    """

    CONNECTED = 0
    IN_DOUBT = 1
    CUT_OFF = 2


class ConnectionTracker:
    """Tracks when the bus connection last changed, to derive the :class:`ConnectionState`."""

    def __init__(self) -> None:
        self._is_connected, self._since = True, -inf

    def update_state(self, now: float, *, is_connected: bool, is_leaving: bool = False) -> ConnectionState:
        """Record the current connectivity, and return the resulting :class:`ConnectionState`."""
        if is_connected != self._is_connected:
            self._is_connected, self._since = is_connected, now
        if is_leaving:
            return ConnectionState.CUT_OFF
        if now < self._since + DOUBT_SECONDS:
            return ConnectionState.IN_DOUBT
        return ConnectionState.CONNECTED if is_connected else ConnectionState.CUT_OFF


class Candidate(NamedTuple):
    """One uplink of one node."""

    id: bytes
    standing: ConnectionState = ConnectionState.CONNECTED

    def outranks(self, other: "Candidate", address: bytes) -> bool:
        """Return True if this candidate ranks above ``other`` for an address."""
        if abs(self.standing - other.standing) > 1:
            return self.standing < other.standing
        return _rank(self.id, address[-1] % HASH_GROUPS) < _rank(other.id, address[-1] % HASH_GROUPS)

    def blocks_claim(self, other: "Candidate", address: bytes) -> bool:
        """Return True if this candidate's claim keeps ``other`` from claiming the address.

        A candidate that is cut off never takes an address from a candidate that is not. Otherwise,
        candidates in three different states could displace each other in a cycle.
        """
        return self.standing < other.standing == ConnectionState.CUT_OFF or self.outranks(other, address)

    def blocks_sticky_claim(self, other: "Candidate", address: bytes) -> bool:
        """Like :meth:`blocks_claim`, but a better hash alone displaces no holder."""
        return abs(self.standing - other.standing) <= 1 or self.blocks_claim(other, address)

    def claim_delay_seconds(self, address: bytes) -> float:
        """Return how long this candidate waits before it claims an address.

        Each delay step has twice as many nodes as the previous step. A few nodes therefore claim
        first and silence the rest, whether the link has three nodes or thousands.
        """
        return STEP_SECONDS * (1 + (_rank(self.id, address[-1] % HASH_GROUPS) >> 64 - SKEW_STEPS).bit_length())


def candidate_id(*names: str) -> bytes:
    """Return the eight-byte ID that identifies a candidate on the link."""
    return blake2b("/".join(names).encode(), digest_size=8).digest()


@lru_cache(maxsize=4096)
def _rank(candidate: bytes, group: int) -> int:
    return int.from_bytes(blake2b(candidate + bytes([group]), digest_size=8).digest())
