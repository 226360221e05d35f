"""Tests when ipam considers a node stale or dead, and that an outage of ipam itself removes no
node.
"""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import NodeName
from services.ipam.liveness import ClearStale, Liveness, MarkStale, RemoveDead, Step

STALE, DEAD = 30.0, 600.0
N1, N2, N3 = (NodeName(f"n{number}") for number in (1, 2, 3))
NODES = (N1, N2, N3)


class Term:
    """A term of a leader, whose marks are written and whose dead are removed."""

    def __init__(self, *nodes: NodeName, dead_seconds: float = DEAD) -> None:
        self.liveness = Liveness(STALE, dead_seconds)
        self.nodes = set(nodes or NODES)
        self.stale: set[NodeName] = set()
        self.steps: list[Step] = []

    def pass_time(
        self,
        seconds: float,
        heard: Callable[[NodeName], bool] = lambda _: True,
        *,
        bus_answers: bool = True,
        sweep_seconds: float = 0.0,
    ) -> None:
        sweep_seconds = sweep_seconds or self.liveness.sweep_seconds
        for _ in range(round(seconds / sweep_seconds)):
            for node in filter(heard, sorted(self.nodes)):
                self.liveness.record_heartbeat(node)
            for step in self.liveness.sweep(self.nodes, self.stale, sweep_seconds, bus_answers=bus_answers):
                self.take(step)

    def take(self, step: Step) -> None:
        self.steps.append(step)
        match step:
            case MarkStale(node):
                assert node not in self.stale
                self.stale.add(node)
            case ClearStale(node):
                self.stale.remove(node)
            case RemoveDead(node):
                self.stale.remove(node)
                self.nodes.remove(node)


def but(*silent: NodeName) -> Callable[[NodeName], bool]:
    return lambda node: node not in silent


def nobody(_: NodeName) -> bool:
    return False


def test_node_turns_stale_on_timeout_and_recovers_on_heartbeat() -> None:
    term = Term()
    term.pass_time(STALE - 3, but(N1))
    assert term.steps == []
    term.pass_time(6, but(N1))
    assert [type(step) for step in term.steps] == [MarkStale]
    assert term.stale == {N1}
    term.pass_time(3)
    assert term.steps[1:] == [ClearStale(N1)]


def test_node_is_declared_dead_once_after_dead_node_timeout() -> None:
    term = Term()
    term.pass_time(DEAD - 6, but(N1))
    assert term.nodes == set(NODES)
    term.pass_time(12, but(N1))
    assert term.nodes == {N2, N3}
    assert [type(step) for step in term.steps] == [MarkStale, RemoveDead]


def test_no_node_is_removed_when_dead_node_timeout_is_disabled() -> None:
    term = Term(dead_seconds=0)
    term.pass_time(100 * DEAD, but(N1), sweep_seconds=3)
    assert (term.stale, term.nodes) == ({N1}, set(NODES))


@pytest.mark.parametrize("silent", [(N1, N2), NODES])
def test_no_node_is_removed_while_majority_misses_heartbeats(silent: tuple[NodeName, ...]) -> None:
    term = Term()
    term.pass_time(100 * DEAD, but(*silent))
    assert (term.stale, term.nodes) == (set(silent), set(NODES))
    term.pass_time(DEAD / 2, but(N1))
    assert term.nodes == set(NODES), "time in which most were silent has been counted"
    term.pass_time(DEAD, but(N1))
    assert term.nodes == {N2, N3}


def test_only_node_of_cluster_is_never_declared_dead() -> None:
    term = Term(N1)
    term.pass_time(100 * DEAD, nobody)
    assert (term.stale, term.nodes) == ({N1}, {N1})


def test_nats_outage_resets_node_heartbeat_timers() -> None:
    term = Term()
    term.pass_time(DEAD - 30, but(N1))
    term.pass_time(100 * DEAD, nobody, bus_answers=False)
    assert (term.nodes, term.stale) == (set(NODES), {N1})
    term.pass_time(STALE - 3, nobody)
    assert term.stale == {N1}
    term.pass_time(DEAD - 30, but(N1))
    assert term.nodes == set(NODES)


def test_ipam_process_stall_resets_node_heartbeat_timers() -> None:
    term = Term()
    term.pass_time(DEAD - 30, but(N1))
    assert term.liveness.sweep(term.nodes, term.stale, 100 * DEAD, bus_answers=True) == []
    term.pass_time(STALE - 3, nobody)
    assert (term.nodes, term.stale) == (set(NODES), {N1})


def test_new_ipam_leader_keeps_nodes_marked_stale_until_their_next_heartbeat() -> None:
    term = Term()
    term.stale = {N1, N2}
    term.pass_time(STALE - 3, but(N1))
    assert term.steps == [ClearStale(N2)]
    term.pass_time(DEAD - 60, but(N1))
    assert term.nodes == set(NODES)


def test_newly_joined_node_gets_full_heartbeat_timeout() -> None:
    term = Term()
    term.pass_time(DEAD)
    term.nodes.add(NodeName("n4"))
    term.pass_time(STALE - 3, but(NodeName("n4")))
    assert term.steps == []


ACTS = st.lists(
    st.tuples(st.sampled_from(["all", "none", "without the bus", "paused", "but one", "but two"]), st.integers(1, 400)),
    max_size=30,
)


@settings(max_examples=60, deadline=None)
@given(ACTS)
def test_node_is_declared_dead_only_while_majority_sends_heartbeats(acts: list[tuple[str, int]]) -> None:
    term = Term()
    alone_silent = 0.0  # a bound: seconds in which some, but not most, were silent
    for act, sweeps in acts:
        seconds = sweeps * term.liveness.sweep_seconds
        match act:
            case "all":
                term.pass_time(seconds)
            case "none":
                term.pass_time(seconds, nobody)
                alone_silent += min(seconds, STALE + 3)
            case "without the bus":
                term.pass_time(seconds, nobody, bus_answers=False)
            case "paused":
                term.liveness.sweep(term.nodes, term.stale, 100 * seconds + 100, bus_answers=True)
            case "but one":
                term.pass_time(seconds, but(N1))
                alone_silent += seconds
            case "but two":
                term.pass_time(seconds, but(N1, N2))
                alone_silent += min(seconds, STALE + 3) if len(term.nodes) > 2 else seconds
        assert N3 in term.nodes
        assert {N1, N2} <= term.nodes or alone_silent >= DEAD - term.liveness.sweep_seconds
