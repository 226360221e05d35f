"""Elects the gateway that answers ARP and NDP for each floating egress address. No I/O.

The frames are those of the election for Service addresses. Gateways rank in the order in which the
pods' nodes prefer them, so replies normally reach the gateway that created their NAT mapping.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from services.agent.features.l2.election import LISTEN_SECONDS, Election
from services.agent.features.l2.rank import Candidate, ConnectionState, candidate_id

NODE_ID_BYTES: Final = 6
STEP_SECONDS: Final = 0.05
"""How much longer each gateway waits for a free address than the gateway before it."""
DRAINING: Final = ConnectionState.CUT_OFF
"""The standing of a drained gateway. Contact with NATS does not affect a gateway's rank."""


class Rank(NamedTuple):
    """A gateway's place in its group. The lowest rank wins."""

    is_draining: bool
    position: int


Ranks = Mapping[bytes, Rank]
"""The gateways of an address, by :func:`node_id`."""


def node_id(cluster: str, node: str) -> bytes:
    """Return the part of a candidate's ID that identifies the gateway."""
    return candidate_id(cluster, node)[:NODE_ID_BYTES]


def gateway_candidate(node: bytes, uplink: int) -> Candidate:
    """Return the candidate for one uplink of the gateway with the given :func:`node_id`."""
    return Candidate(node + (uplink & 0xFFFF).to_bytes(2))


class GatewayElection(Election):
    """The election state of one uplink of a gateway.

    Args:
        wanted: The addresses that the gateway can serve. Call :meth:`mark_changed` after changes.
        inherited: The addresses that the kernel has held since the previous agent stopped.
    """

    def __init__(self, own: Candidate, wanted: Mapping[bytes, Ranks], now: float, inherited: Iterable[bytes]) -> None:
        super().__init__(own, wanted.keys(), now, inherited=inherited)
        self._ranks = wanted

    def _is_outranked(self, address: bytes) -> bool:
        """Rank no rival better than it ranks itself, so that two gateways never both yield."""
        ranks = self._ranks[address]
        return any(
            Rank(rank.is_draining or rival.standing is DRAINING, rank.position) < self._own_rank(address)
            for rival in self._claims.rivals(address)
            if (rank := ranks.get(rival.id[:NODE_ID_BYTES]))
        )

    def _claim_delay_seconds(self, address: bytes) -> float:
        """The first gateway does not even listen, because the pods' nodes already send to it."""
        place = sorted(self._ranks[address].values()).index(self._own_rank(address))
        return STEP_SECONDS * place if place else -LISTEN_SECONDS

    def _own_rank(self, address: bytes) -> Rank:
        return self._ranks[address][self._own.id[:NODE_ID_BYTES]]
