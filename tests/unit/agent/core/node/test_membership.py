"""Tests the node membership state machine: next action, delay, registration ID and error."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.bus.rpc.reports import BUILD
from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.ipam import Heartbeat, Registered, RegisterNode
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import Node
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.node.membership import (
    ATTEMPTS,
    FIRST_BACKOFF_SECONDS,
    MAX_BACKOFF_SECONDS,
    Action,
    Membership,
)

N1 = NodeName("node1")
OWN = RegisterNode(N1, "192.0.2.1")
AWAY = Unavailable("ipam", "no answer")
REMOVED = Refused(Problem(ProblemCode.NOT_FOUND, "no such node"))
BUSY = Refused(Problem(ProblemCode.BUSY, "later"))


def longest(_low: float, high: float) -> float:
    return high


def member(stale_seconds: int = 30, incarnation: int = 7) -> Membership:
    membership = Membership(OWN, longest)
    membership.on_registered(answer(stale_seconds, incarnation))
    return membership


def answer(stale_seconds: int = 30, incarnation: int = 7) -> Registered:
    return Registered(
        Incarnation(incarnation), stale_seconds, Node(N1, "192.0.2.1", pod_cidrs=("10.1.0.0/28",)), Revision(1)
    )


def test_new_node_registers_without_delay() -> None:
    membership = Membership(OWN, longest)
    assert membership.next_action(is_connected=True) is Action.REGISTER
    assert membership.delay_seconds() == 0
    assert membership.last_error == "not registered yet"


def test_first_node_registration_is_attempted_even_without_nats() -> None:
    membership = Membership(OWN, longest)
    assert membership.next_action(is_connected=False) is Action.REGISTER
    membership.on_register_failed(AWAY)
    assert membership.next_action(is_connected=False) is Action.AWAIT_BUS
    assert membership.next_action(is_connected=True) is Action.REGISTER


def test_node_registration_backoff_doubles_up_to_max() -> None:
    membership = Membership(OWN, longest)
    pauses = []
    for _ in range(8):
        membership.on_register_failed(AWAY)
        pauses.append(membership.delay_seconds())
    assert pauses[:4] == [FIRST_BACKOFF_SECONDS * factor for factor in (1, 2, 4, 8)]
    assert pauses[-1] == MAX_BACKOFF_SECONDS


def test_nats_reconnect_resets_registration_backoff() -> None:
    membership = Membership(OWN, longest)
    for _ in range(5):
        membership.on_register_failed(AWAY)
        membership.delay_seconds()
    membership.on_reconnect()
    assert membership.delay_seconds() == FIRST_BACKOFF_SECONDS


def test_repeated_node_registration_error_is_reported_once() -> None:
    membership = Membership(OWN, longest)
    assert membership.on_register_failed(AWAY)
    assert not membership.on_register_failed(AWAY)
    assert membership.on_register_failed(BUSY)
    assert membership.last_error == str(BUSY)


def test_node_sends_three_heartbeats_per_stale_timeout_starting_immediately() -> None:
    membership = member(stale_seconds=30)
    assert membership.next_action(is_connected=False) is Action.HEARTBEAT
    assert membership.delay_seconds() == 0
    assert membership.heartbeat == Heartbeat(N1, Incarnation(7), BUILD)
    membership.on_heartbeat_ok()
    assert membership.delay_seconds() == 10
    assert membership.last_error == ""


def test_node_heartbeat_timeout_is_at_least_one_second() -> None:
    assert member(stale_seconds=1).timeout_seconds == 1


def test_three_failed_node_heartbeats_are_reported_as_error() -> None:
    membership, seconds = member(stale_seconds=30), 0.0
    membership.on_heartbeat_ok()
    for _ in range(ATTEMPTS):
        assert membership.last_error == ""
        seconds += membership.delay_seconds() + membership.timeout_seconds
        assert not membership.on_heartbeat_failed(AWAY)
        assert membership.next_action(is_connected=True) is Action.HEARTBEAT
    assert seconds < 30
    assert membership.last_error == str(AWAY)
    membership.on_heartbeat_ok()
    assert membership.last_error == ""


def test_failed_heartbeat_triggers_reregistration_only_if_node_was_removed() -> None:
    membership = member()
    assert not membership.on_heartbeat_failed(BUSY)
    assert membership.on_heartbeat_failed(REMOVED)
    assert membership.next_action(is_connected=True) is Action.REGISTER
    assert membership.delay_seconds() == 0
    assert membership.own.incarnation == 7


@given(st.lists(st.sampled_from(["registered", "away", "busy", "beaten", "silent", "removed", "bus"]), max_size=40))
def test_registered_node_always_has_registration_id_and_bounded_heartbeat_delay(events: list[str]) -> None:
    membership = Membership(OWN)
    incarnation = 0
    for event in events:
        is_member = membership.answer is not None
        match event:
            case "registered" if not is_member:
                incarnation += 1
                membership.on_registered(answer(incarnation=incarnation))
            case "away" if not is_member:
                membership.on_register_failed(AWAY)
            case "busy" if not is_member:
                membership.on_register_failed(BUSY)
            case "beaten" if is_member:
                membership.on_heartbeat_ok()
            case "silent" if is_member:
                membership.on_heartbeat_failed(AWAY)
            case "removed" if is_member:
                membership.on_heartbeat_failed(REMOVED)
            case "bus":
                membership.on_reconnect()
        is_member = membership.answer is not None
        assert membership.incarnation == incarnation
        assert (membership.next_action(is_connected=True) is Action.HEARTBEAT) == is_member
        assert 0 <= membership.delay_seconds() <= MAX_BACKOFF_SECONDS


@pytest.mark.parametrize("stale_seconds", [1, 30, 60])
def test_three_heartbeat_intervals_fit_into_node_stale_timeout(stale_seconds: int) -> None:
    membership = member(stale_seconds)
    membership.on_heartbeat_ok()
    assert 3 * membership.delay_seconds() <= stale_seconds
