"""Elects the gateway that answers ARP and NDP for each floating egress address. No I/O.

The frames are those of the election for Service addresses. Gateways rank in the order in which the
pods' nodes prefer them, so replies normally reach the gateway that created their NAT mapping.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from services.agent.features.l2.adverts import MAGIC, MAX_PAGES, Advert, PageKey
from services.agent.features.l2.election import HEARTBEAT_SECONDS, LISTEN_SECONDS, Election, Step
from services.agent.features.l2.rank import Candidate, ConnectionState, candidate_id

NODE_ID_BYTES: Final = 6
STEP_SECONDS: Final = 0.05
"""How much longer each gateway waits for a free address than the gateway before it."""
DRAINING: Final = ConnectionState.CUT_OFF
"""The standing of a drained gateway. Contact with NATS does not affect a gateway's rank."""
QUERY_MAGIC: Final = b"CIL?"
OVERDUE_SECONDS: Final = 1.2 * HEARTBEAT_SECONDS
MAX_QUERIES: Final = 4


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
        super().__init__(own, wanted.keys(), now)
        self._ranks = wanted
        for address in wanted.keys() & inherited:
            self._holdings.add(address)
        self.announce(self.held)

    def step(self, now: float) -> Step:
        """Also announce the addresses of a rival that fell silent, as neighbours may use it."""
        expired = self._claims.expire(now)
        self.mark_changed(expired)
        self.announce(expired)
        return super().step(now)

    def shutdown_adverts(self) -> list[Advert]:
        """Reserve nothing, because the kernel confirms the claims for as long as the node runs."""
        return []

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


class _Query(NamedTuple):
    mac: bytes
    advert: Advert
    due_at: float
    remaining: int = MAX_QUERIES


class ClaimQueries:
    """Asks the kernel of a gateway whose agent is silent whether it still holds its addresses.

    A query is the gateway's last advertisement with another magic number. The kernel returns it
    with the usual one (bpf/lib/egress_nat/claims.h), which renews the claim.
    """

    def __init__(self) -> None:
        self._queries: dict[PageKey, _Query] = {}

    def record(self, advert: Advert, mac: bytes, now: float) -> None:
        """Remember an advertisement and its sender's MAC address."""
        key = (advert.sender.id, advert.page)
        self._queries.pop(key, None)
        if advert.packed and len(self._queries) < MAX_PAGES:
            self._queries[key] = _Query(mac, advert, now + OVERDUE_SECONDS)

    def take_due(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        """Yield the destination and the payload of a query for each overdue advertisement."""
        for key, query in [each for each in self._queries.items() if each[1].due_at <= now]:
            self._queries[key] = query._replace(due_at=now + HEARTBEAT_SECONDS / 2, remaining=query.remaining - 1)
            if query.remaining == 1:
                del self._queries[key]
            yield query.mac, QUERY_MAGIC + query.advert.pack().removeprefix(MAGIC)
