"""Tests how ``cilia status`` shows unreachable nodes, and the connectivity matrix of small
clusters.
"""

from collections import Counter

import pytest
from msgspec.structs import replace

from cilia.client.status.connectivity import check_connectivity, draw_matrix, find_faults
from cilia.contracts.agent import AgentStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import NodeHealth, PeerHealth, Reachability
from tests.unit.cli.commands.samples import NODE1, status
from tools.screens import faults

CELLS: dict[str, tuple[Reachability, tuple[str, ...], str, float]] = {
    "?": (Reachability.PENDING, (), "", 0),
    ".": (Reachability.REACHABLE, (), "", 0.31),
    "s": (Reachability.REACHABLE, (), "", 1234.4),
    "t": (Reachability.IMPAIRED, ("pods/tcp/ipv4",), "no answer by TCP", 0.3),
    "X": (Reachability.UNREACHABLE, ("pods/icmp/ipv4", "pods/tcp/ipv4"), "no answer at all", 0),
}


def agents(*rows: str) -> list[AgentStatus]:
    """Return the answers of n1, n2 and so on, from a character for each cell."""
    answers = []
    for own, row in enumerate(rows, 1):
        peers = tuple(PeerHealth(NodeName(f"n{at}"), *CELLS[cell]) for at, cell in enumerate(row, 1) if at != own)
        health = NodeHealth(10, Counter(peer.state.value for peer in peers), peers)
        answers.append(replace(status(NODE1), node=NodeName(f"n{own}"), health=health))
    return answers


@pytest.mark.parametrize(
    ("rows", "level", "said"),
    [
        ("-.? .-. ..-", "ok", "5 of 6 paths probed, 0 failing"),
        (
            "-.t .-t ..-",
            "warning",
            "the path from n1, n2 to n3 is impaired: no answer by TCP; 6 of 6 paths probed, 2 failing",
        ),
        ("-.X .-X XX-", "error", "n1, n2 can't reach n3: no answer at all; 6 of 6 paths probed, 4 failing"),
        ("-X. t-. t.-", "error", "n1 can't reach n2: no answer at all; 6 of 6 paths probed, 3 failing"),
    ],
)
def test_connectivity_check_reports_worst_and_most_observed_fault(rows: str, level: str, said: str) -> None:
    assert [(each.level, each.detail) for each in check_connectivity(agents(*rows.split()))] == [(level, said)]


@pytest.mark.parametrize("answers", [agents("-"), [status(NODE1)] * 2, []])
def test_cilia_status_omits_node_connectivity_without_health_probes(answers: list[AgentStatus]) -> None:
    assert ([*check_connectivity(answers)], draw_matrix(answers, None)) == ([], [])


def test_connectivity_matrix_includes_unresponsive_agent() -> None:
    assert draw_matrix(agents("-.X", "s-t"), 80) == [
        "LATENCY (ms)  to 1  to 2  to 3",
        "1 n1             -   0.3  NONE",
        "2 n2          1234     -  SOME",
        "3 n3             ?     ?     -",
    ]


@pytest.mark.parametrize(("nodes", "width", "lines"), [(11, 80, 12), (12, 80, 0), (33, None, 34), (34, None, 0)])
def test_connectivity_matrix_is_shown_only_if_it_fits_terminal(nodes: int, width: int | None, lines: int) -> None:
    assert len(draw_matrix(agents(*["." * nodes] * nodes), width)) == lines


def test_one_dead_node_of_5000_is_reported_as_one_fault() -> None:
    row = NodeHealth(5000, {"reachable": 4998, "unreachable": 1}, (PeerHealth(NodeName("dead"), *CELLS["X"]),))
    answers = [replace(status(NODE1), node=NodeName(f"n{number}"), health=row) for number in range(4999)]
    assert [(each.node, each.observers) for each in find_faults(answers)] == [("dead", "n0, n1, n2 and 4996 more")]
    assert draw_matrix(answers[:3], None) == []


def test_status_golden_output_check_accepts_probed_and_not_yet_probed_nodes() -> None:
    young, old = (
        "\n".join((next(check_connectivity(each)).detail, *draw_matrix(each, 80)))
        for each in (agents("-?", "?-"), agents("-.", ".-"))
    )
    assert young != old
    assert [*faults(young, old, 80)] == []
