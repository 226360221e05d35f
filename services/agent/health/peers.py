"""Tracks the probe order and the latest probe results of the other nodes. No I/O."""

import random
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from heapq import nsmallest

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import MAX_UNHEALTHY_PEERS, WHOLE_ROW, NodeHealth, PeerHealth, Reachability
from cilia.contracts.tables import Node


@dataclass(slots=True, eq=False)
class Member:
    """One membership of a node; if it is deleted and joins again, that is another."""

    row: Node
    known_since: float
    health: PeerHealth


class Peers:
    """The other nodes, in an order of this node's own: together the agents probe all evenly."""

    def __init__(self, node: NodeName, chance: random.Random) -> None:
        self._node = node
        self._chance = chance
        self._members: dict[NodeName, Member] = {}
        self._turns: deque[Member] = deque()

    def __len__(self) -> int:
        return len(self._turns)

    def __contains__(self, member: Member) -> bool:
        return self._members.get(member.row.name) is member

    @property
    def own(self) -> Member | None:
        """This node; None while the cluster doesn't have it."""
        return self._members.get(self._node)

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName], now: float) -> None:
        """Take changes of the table of nodes."""
        if gone := {self._members.pop(name, None) for name in removes}:
            self._turns = deque(peer for peer in self._turns if peer not in gone)
        for name, row in upserts.items():
            if name in self._members:
                self._members[name].row = row
                continue
            self._members[name] = Member(row, now, PeerHealth(name))
            if name != self._node:
                self._turns.insert(self._chance.randint(0, len(self)), self._members[name])

    def take_turn(self) -> Member | None:
        """Return the next of the round; None if there are no peers."""
        self._turns.rotate(-1)
        return self._turns[-1] if self._turns else None

    def ailing(self) -> list[Member]:
        """Return those of which a probe fails."""
        return [peer for peer in self._turns if peer.health.failing]

    def summarize(self, period_seconds: float) -> NodeHealth:
        """Return this node's row of the matrix, whose size doesn't grow with the cluster."""
        cells = [peer.health for peer in self._turns]
        counts = Counter(cell.state for cell in cells)
        if len(cells) > WHOLE_ROW:
            ailing = (cell for cell in cells if cell.failing)
            cells = nsmallest(
                MAX_UNHEALTHY_PEERS, ailing, key=lambda cell: (cell.state is Reachability.IMPAIRED, cell.node)
            )
        listed = tuple(sorted(cells, key=lambda cell: cell.node))
        return NodeHealth(period_seconds, {state.value: counts[state] for state in Reachability}, listed)
