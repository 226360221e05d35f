"""Summarises the agents' node-to-node health probes for ``cilia status``. No I/O.

The results are one status line, and a matrix of which nodes reach each other.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cilia.client.formatting import count
from cilia.client.status.report import Check, Level
from cilia.contracts.agent import AgentStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import WHOLE_ROW, PeerHealth, Reachability
from cilia.runtime.text.lists import join_few

_STATE_SYMBOLS: Final = {Reachability.PENDING: "?", Reachability.IMPAIRED: "SOME", Reachability.UNREACHABLE: "NONE"}


class ProbeFailure(NamedTuple):
    """A probe failure towards ``node``, which the nodes in ``observers`` report."""

    node: NodeName
    state: Reachability
    observers: str
    detail: str


def find_faults(agents: Sequence[AgentStatus]) -> list[ProbeFailure]:
    """Return the probe failures: unreachable nodes first, and then by the number of observers."""
    found = defaultdict[tuple[NodeName, Reachability, str], list[NodeName]](list)
    for agent in agents:
        for peer in agent.health.peers if agent.health else ():
            if peer.failing:
                found[peer.node, peer.state, peer.detail].append(agent.node)
    ranked = sorted(found, key=lambda key: (Reachability.UNREACHABLE is not key[1], -len(found[key]), key))
    return [ProbeFailure(node, state, join_few(found[node, state, detail]), detail) for node, state, detail in ranked]


def check_connectivity(agents: Sequence[AgentStatus]) -> Iterator[Check]:
    """Yield the check, if any agent has a node to probe."""
    counts = Counter[str]()
    for agent in agents:
        counts.update(agent.health.counts if agent.health else ())
    probed = f"{counts.total() - counts[Reachability.PENDING]:,} of {count(counts.total(), 'path')} probed"
    tally = f"{probed}, {counts[Reachability.UNREACHABLE] + counts[Reachability.IMPAIRED]:,} failing"
    match find_faults(agents):
        case [ProbeFailure(node, Reachability.UNREACHABLE, observers, detail), *_]:
            yield Check("connectivity", Level.ERROR, f"{observers} can't reach {node}: {detail}; {tally}")
        case [ProbeFailure(node, _, observers, detail), *_]:
            yield Check(
                "connectivity", Level.WARNING, f"the path from {observers} to {node} is impaired: {detail}; {tally}"
            )
        case _ if counts.total():
            yield Check("connectivity", Level.OK, tally)


def draw_matrix(agents: Sequence[AgentStatus], width: int | None) -> list[str]:
    """Return the lines of the latency matrix, or an empty list if it is too wide."""
    rows = {agent.node: agent.health for agent in agents if agent.health}
    if any(sum(row.counts.values()) > WHOLE_ROW for row in rows.values()):
        return []
    cells = {(node, peer.node): _format_cell(peer) for node, row in rows.items() for peer in row.peers}
    nodes = sorted({node for pair in cells for node in pair})
    if not 0 < len(nodes) <= WHOLE_ROW + 1:
        return []
    names = ["LATENCY (ms)", *(f"{number} {node}" for number, node in enumerate(nodes, 1))]
    table = [[f"to {number}" for number in range(1, len(names))]]
    table += ([cells.get((node, peer), "-" if node == peer else "?") for peer in nodes] for node in nodes)
    margin = max(map(len, names))
    lines = [
        name.ljust(margin) + "".join(f" {cell:>5}" for cell in row) for name, row in zip(names, table, strict=True)
    ]
    return lines if width is None or max(map(len, lines)) <= width else []


def _format_cell(peer: PeerHealth) -> str:
    return _STATE_SYMBOLS.get(peer.state) or f"{peer.round_trip_ms:.{int(peer.round_trip_ms < 100)}f}"
