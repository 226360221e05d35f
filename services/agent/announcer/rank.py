"""Ranks the candidates for an announced address by rendezvous hashing. No I/O.

A node that is cut off from the bus ranks below a connected one, because its tables may be stale.
"""

from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

GROUPS: Final = 32
"""Addresses go to nodes in so many groups, which bounds the nodes that advertise."""
SKEW_STEPS: Final = 14
STEP_SECONDS: Final = 0.025
DOUBT_SECONDS: Final = 15.0


class Standing(IntEnum):
    """Contact of a node with the bus.

    Only the two ends count against each other, so no address moves when the bus goes or comes for
    all nodes, which they notice at different moments.
    """

    CONNECTED = 0
    IN_DOUBT = 1
    CUT_OFF = 2


class Contact:
    """History of a node's connection to the bus, as far as its standing needs it."""

    def __init__(self) -> None:
        self._is_connected, self._since = True, -inf

    def standing(self, now: float, *, is_connected: bool) -> Standing:
        """Take the present state, and return the standing."""
        if is_connected != self._is_connected:
            self._is_connected, self._since = is_connected, now
        if now < self._since + DOUBT_SECONDS:
            return Standing.IN_DOUBT
        return Standing.CONNECTED if is_connected else Standing.CUT_OFF


class Candidate(NamedTuple):
    """One uplink of one node."""

    id: bytes
    standing: Standing = Standing.CONNECTED

    def beats(self, other: "Candidate", address: bytes) -> bool:
        """Tell whether an address is rather this one's than the other's."""
        if abs(self.standing - other.standing) > 1:
            return self.standing < other.standing
        return _rank(self.id, address[-1] % GROUPS) < _rank(other.id, address[-1] % GROUPS)

    def deters(self, other: "Candidate", address: bytes) -> bool:
        """Tell whether this one's claim keeps the other from making one. Who is cut off takes
        nothing from who isn't: three standings can beat each other in a circle.
        """
        return self.standing < other.standing == Standing.CUT_OFF or self.beats(other, address)

    def skew_seconds(self, address: bytes) -> float:
        """Return its wait before a claim. Each step has twice the nodes of the one before, so a
        few claim first and silence the rest, whether there are three or thousands.
        """
        return STEP_SECONDS * (1 + (_rank(self.id, address[-1] % GROUPS) >> 64 - SKEW_STEPS).bit_length())


def candidate_id(*names: str) -> bytes:
    """Return the eight bytes by which a candidate goes on the link."""
    return blake2b("/".join(names).encode(), digest_size=8).digest()


@lru_cache(maxsize=4096)
def _rank(candidate: bytes, group: int) -> int:
    return int.from_bytes(blake2b(candidate + bytes([group]), digest_size=8).digest())
