"""Chooses the nodes to probe in each round of health checks, and keeps the latest results. No I/O.

A round probes at most ten nodes. In a larger cluster, three of them are this node's successors on a
hash ring that all agents share. Every node is therefore probed by some agent in every round. The
remaining choices rotate through all nodes, to find faults that affect only some pairs. In the code,
a *visit* is the full set of probes to one node.
"""

import random
from collections import Counter, deque
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from heapq import nsmallest
from typing import Final
from zlib import crc32

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import MAX_UNHEALTHY_PEERS, WHOLE_ROW, NodeHealth, PeerHealth, Reachability
from cilia.contracts.tables import Node

PEERS_PER_ROUND: Final = 10
NEIGHBOURS: Final = 3


@dataclass(slots=True, eq=False)
class Member:
    """A node of the cluster. A node that is deleted and joins again gets a new object."""

    row: Node
    known_since: float
    probed: PeerHealth | None = None

    @property
    def health(self) -> PeerHealth:
        """The result of the latest visit; pending before the first."""
        return self.probed or PeerHealth(self.row.name)


class Peers:
    """The other nodes. Each agent orders them differently, so that probes are spread evenly."""

    def __init__(self, node: NodeName, chance: random.Random) -> None:
        self._node = node
        self._chance = chance
        self._members: dict[NodeName, Member] = {}
        self._turns: deque[Member] = deque()
        self._ailing: dict[Member, None] = {}
        self._counts = Counter[Reachability]()
        self._neighbours: list[Member] = []
        self._visits = self._plan_probe_order()

    def __len__(self) -> int:
        return len(self._turns)

    def __contains__(self, member: Member) -> bool:
        return self._members.get(member.row.name) is member

    @property
    def own(self) -> Member | None:
        """This node, or None while it is not in the nodes table."""
        return self._members.get(self._node)

    @property
    def rounds_per_cycle(self) -> float:
        """Number of rounds in which every peer is visited."""
        return 1 if len(self) <= PEERS_PER_ROUND else len(self) / (PEERS_PER_ROUND - NEIGHBOURS)

    @property
    def has_unprobed_peers(self) -> bool:
        """The cluster is small enough for a matrix, and some peer has not been visited yet."""
        return len(self) <= WHOLE_ROW and self._counts[Reachability.PENDING] > 0

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName], now: float) -> None:
        """Apply changes of the nodes table."""
        joined = list[Member]()
        for name in removes:
            if (gone := self._members.pop(name, None)) and name != self._node:
                self._turns.remove(gone)
                self._ailing.pop(gone, None)
                self._counts[gone.health.state] -= 1
        for name, row in upserts.items():
            if name in self._members:
                self._members[name].row = row
                continue
            self._members[name] = Member(row, now)
            if name != self._node:
                self._turns.insert(self._chance.randint(0, len(self)), self._members[name])
                self._counts[Reachability.PENDING] += 1
                joined.append(self._members[name])
        has_lost_neighbour = not all(map(self.__contains__, self._neighbours))
        self._neighbours = self._find_neighbours(self._turns if has_lost_neighbour else self._neighbours + joined)

    def record(self, peer: Member, health: PeerHealth) -> None:
        """Store the result of a visit to a current peer."""
        self._counts[peer.health.state] -= 1
        self._counts[health.state] += 1
        peer.probed = health
        if health.failing:
            self._ailing[peer] = None
        else:
            self._ailing.pop(peer, None)

    def next_peer(self) -> Member | None:
        """Return the next peer to visit, or None if there are no peers."""
        return next(self._visits)

    def regular_names(self) -> set[NodeName]:
        """Return the peers that are visited in every round."""
        regular = self._turns if len(self) <= PEERS_PER_ROUND else self._neighbours
        return {peer.row.name for peer in regular}

    def neighbours(self) -> list[Member]:
        """Return this node's successors on the ring. Every node is a successor of some others."""
        return self._neighbours

    def choose_comparable(self, preferred: Container[str]) -> list[Member]:
        """Return a few peers with this node's routing mode. Mixed modes are expected to fail."""
        modes = ("", self.own.row.routing) if self.own else ()
        alike = (peer for peer in self._turns if peer.row.routing in modes)
        return nsmallest(PEERS_PER_ROUND, alike, key=lambda peer: peer.row.name not in preferred)

    def cycle(self) -> Iterator[Member]:
        """Yield all peers in a fixed order of this node's own, repeatedly, while there are any."""
        while self._turns:
            order = sorted(self._turns, key=lambda peer: hash((self._node, peer.row.name)))
            yield from filter(self.__contains__, order)

    def _plan_probe_order(self) -> Iterator[Member | None]:
        while True:
            if len(self) > PEERS_PER_ROUND:
                yield from filter(self.__contains__, self._neighbours)
            for _ in range(PEERS_PER_ROUND - NEIGHBOURS):
                self._turns.rotate(-1)
                yield self._turns[-1] if self._turns else None

    def _find_neighbours(self, candidates: Iterable[Member]) -> list[Member]:
        """Return the next nodes by a hash of the name, because similar names often share a rack."""
        own = crc32(self._node.encode())
        return nsmallest(NEIGHBOURS, candidates, key=lambda peer: (crc32(peer.row.name.encode()) - own) % 2**32)

    def unhealthy(self) -> list[Member]:
        """Return the peers with at least one failing probe."""
        return [*self._ailing]

    def summarize(self, period_seconds: float) -> NodeHealth:
        """Return this node's row of the health matrix. Its size does not grow with the cluster."""
        if len(self) <= WHOLE_ROW:
            cells = [peer.health for peer in self._turns]
        else:
            ailing = (peer.health for peer in self._ailing)
            cells = nsmallest(
                MAX_UNHEALTHY_PEERS, ailing, key=lambda cell: (cell.state is Reachability.IMPAIRED, cell.node)
            )
        listed = tuple(sorted(cells, key=lambda cell: cell.node))
        return NodeHealth(period_seconds, {state.value: self._counts[state] for state in Reachability}, listed)
