"""Tests the election of the node that announces each address, on a simulated link."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.agent.features.l2.election import HEARTBEAT_SECONDS, MAX_ANNOUNCED, Election
from services.agent.features.l2.rank import (
    DOUBT_SECONDS,
    HASH_GROUPS,
    Candidate,
    ConnectionState,
    ConnectionTracker,
    candidate_id,
)
from tests.unit.agent.features.l2.link import STEP_SECONDS, Link, addresses

ALL = addresses(HASH_GROUPS)


@pytest.fixture
def link() -> Link:
    link = Link("abc", ALL)
    link.run(3)
    return link


def test_l2_election_spreads_service_ips_over_nodes(link: Link) -> None:
    shares = Counter(link.holders().values())
    assert shares.total() == len(ALL)
    assert min(shares[name] for name in "abc") >= 6
    link.run(10 * HEARTBEAT_SECONDS)
    assert link.frames <= 30
    assert not link.gains


def test_l2_announcements_fail_over_only_for_ips_of_dead_node(link: Link) -> None:
    before = link.holders()
    del link.nodes["a"]
    link.run(1.64)
    assert all(link.holders()[address] == name for address, name in before.items() if name != "a")
    assert link.holders().keys() == before.keys()
    link.start("a")
    link.run(2)
    assert link.holders() == before
    assert link.gains == [name for name in before.values() if name == "a"]


def test_sticky_address_moves_to_a_returning_node_only_when_its_holder_is_drained(link: Link) -> None:
    del link.nodes["a"]
    link.run(2)
    link.start("a", sticky=ALL)
    link.run(3)
    assert not link.gains
    for name in "bc":
        link.nodes[name].set_connection_state(ConnectionState.CUT_OFF)
    link.run(2)
    assert link.holders() == dict.fromkeys(ALL, "a")


def test_two_lost_heartbeats_cause_no_l2_announcement_failover(link: Link) -> None:
    link.mute = {"a"}
    link.run(2 * HEARTBEAT_SECONDS)
    assert not link.gains
    link.mute = set()
    link.run(2)
    assert not link.gains


def test_restarted_agent_holds_the_inherited_addresses_that_it_still_wants_at_once(link: Link) -> None:
    before = link.holders()
    own = [address for address, name in before.items() if name == "a"]
    link.wanted["a"].remove(own[0])
    link.nodes["a"] = Election(Candidate(candidate_id("a")), link.wanted["a"], link.now, inherited=own)
    assert link.nodes["a"].held == {*own[1:]}
    link.run(3)
    assert {address for address, name in link.holders().items() if name != before[address]} == {own[0]}


def test_ineligible_node_hands_over_l2_announcement_without_timeout(link: Link) -> None:
    holder = link.holders()[ALL[0]]
    link.toggle(holder, ALL[0])
    link.run(0.8)
    assert link.holders()[ALL[0]] != holder


@pytest.mark.parametrize("steps", range(0, 15, 2))
def test_l2_election_winner_announces_last_after_partition_heals(steps: int) -> None:
    link = Link("ab", ALL)
    link.run(0.14)
    link.start("b")
    link.run(3)
    before = link.holders()
    link.deaf, link.mute = {"a"}, {"a"}
    link.run(4 + steps * STEP_SECONDS)
    assert link.holders() == dict.fromkeys(ALL, "b")
    link.deaf, link.mute = set(), set()
    link.run(0.4)
    assert link.holders() == before


@pytest.mark.parametrize(("away", "holders"), [("a", "bc"), ("abc", "abc")])
def test_l2_announcements_leave_node_that_lost_nats_unless_all_nodes_lost_it(
    link: Link, away: str, holders: str
) -> None:
    """The bus is down for a minute, and the nodes notice it five seconds apart."""
    contacts, before, moves = {name: ConnectionTracker() for name in away}, link.holders(), 0
    for second in range(75 + int(DOUBT_SECONDS)):
        for index, (name, contact) in enumerate(contacts.items()):
            link.nodes[name].set_connection_state(
                contact.update_state(link.now, is_connected=not 0 <= second - 5 * index < 60)
            )
        link.run(1)
        moves += len(link.gains)
        assert len(link.holders()) == len(ALL)
        assert second != 59 or set(link.holders().values()) == set(holders)
    assert link.holders() == before
    assert bool(moves) == (away == "a")


def test_l2_election_among_1000_nodes_causes_few_competing_claims() -> None:
    link = Link(map(str, range(1000)), ALL[:1])
    link.run(1.2)
    assert link.holders()
    assert len(link.gains) < 10


def test_newly_won_service_ip_is_announced_twice_on_l2_in_bounded_bursts() -> None:
    many = set(addresses(3 * MAX_ANNOUNCED))
    election = Election(Candidate(bytes(8), ConnectionState.CONNECTED), many, 0)
    bursts = [election.step(float(second)).announced for second in range(0, 20, 2)]
    assert max(map(len, bursts)) == MAX_ANNOUNCED
    assert Counter(address for burst in bursts for address in burst) == dict.fromkeys(many, 2)


ACTS = st.tuples(
    st.sampled_from(["toggle", "kill", "start", "deaf", "mute"]),
    st.sampled_from("abc"),
    st.sampled_from(ALL[:3]),
    st.floats(0, 2),
)


@settings(max_examples=60, deadline=None)
@given(st.lists(ACTS, max_size=12))
def test_l2_election_result_is_independent_of_event_history(acts: list[tuple[str, str, bytes, float]]) -> None:
    link = Link("abc", ALL[:3])
    for act, name, address, seconds in acts:
        match act:
            case "toggle":
                link.toggle(name, address)
            case "kill":
                link.nodes.pop(name, None)
            case "start":
                link.start(name)
            case _:
                getattr(link, act).symmetric_difference_update({name})
        link.run(seconds)
    link.deaf, link.mute = set(), set()
    link.run(3)
    held = {name: set(node.held) for name, node in link.nodes.items()}
    for name in held:
        link.start(name)
    link.run(3)
    assert held == {name: set(node.held) for name, node in link.nodes.items()}
    assert link.holders().keys() == {address for name in held for address in link.wanted[name]}


def test_l2_election_is_stable_when_only_some_nodes_reach_nats(link: Link) -> None:
    for node, standing in zip(link.nodes.values(), ConnectionState, strict=True):
        node.set_connection_state(standing)
    link.run(3)
    link.run(3)
    assert not link.gains
    assert link.holders().keys() == {*ALL}


def test_leaving_node_announces_only_the_addresses_that_no_staying_node_can(link: Link) -> None:
    leaving = ConnectionTracker().update_state(0, is_connected=True, is_leaving=True)
    for name in "bc":
        link.toggle(name, ALL[0])
    link.nodes["a"].set_connection_state(leaving)
    link.run(2)
    assert [address for address, name in link.holders().items() if name == "a"] == ALL[:1]
    for name in "bc":
        link.nodes[name].set_connection_state(leaving)
    link.run(2)
    assert link.holders().keys() == set(ALL)
