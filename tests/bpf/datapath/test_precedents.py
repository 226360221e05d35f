"""Precedents that admit: the next flow between two ends begins without asking policy, and nobody
else's does. Those that deny: test_denials.py.
"""

import time
from collections.abc import Callable
from contextlib import closing

import pytest

from cilia.abi import defaults
from cilia.abi.enums import ChangePart, DropReason, Hook, Outcome
from cilia.datapath.clock import TICKS_PER_SECOND, CoarseClock
from services.agent.conntrack.quota import FlowQuota
from tests.bpf.datapath.packets import echo, tcp, udp
from tests.bpf.datapath.rig import (
    A6,
    B6,
    EGRESS,
    INGRESS,
    OTHER_NODE,
    R6,
    REMOTE_NODE,
    A,
    B,
    Node,
    Pod,
    R,
    W,
    node,
    populate,
)
from tests.bpf.datapath.test_denials import reason_of
from tests.bpf.datapath.test_front_path import close_silently

pytestmark = pytest.mark.usefixtures("one_cpu")
DENIED = DropReason.POLICY_DENIED


def open_all(here: Node, *, audit: bool = False) -> None:
    for pod in (A, B):
        for direction in (EGRESS, INGRESS):
            here.allow(pod, direction, deny=audit, audit=audit)


def set_precedent(here: Node, packet: bytes) -> None:
    """Admit a packet, and then deny everything to whoever asks policy."""
    open_all(here)
    assert reason_of(here, packet) == 0
    for pod in (A, B):
        close_silently(here, pod.slot)


@pytest.mark.parametrize("make", [tcp, udp])
@pytest.mark.parametrize("ends", [(A, B), (A6, B6), (A, R), (A6, R6), (A, W)], ids=lambda ends: ends[1].address)
def test_the_next_flow_is_admitted_without_policy_until_something_changes(
    here: Node, ends: tuple[Pod, Pod], make: Callable[..., bytes]
) -> None:
    set_precedent(here, make(*ends, 40000))
    assert reason_of(here, make(*ends, 40001)) == 0
    here.note_change()
    assert reason_of(here, make(*ends, 40002)) == DENIED


@pytest.mark.parametrize(
    ("packet", "device", "reason"),
    [
        pytest.param(tcp(A, B, 40001, 81), "lxc1", DENIED, id="port"),
        pytest.param(udp(A, B, 40001, 80), "lxc1", DENIED, id="protocol"),
        pytest.param(tcp(A6, B6, 40001), "lxc1", DENIED, id="family"),
        pytest.param(tcp(A, R, 40001), "lxc1", DENIED, id="destination"),
        pytest.param(tcp(B, A, 80, 40001, "S"), "lxc2", DENIED, id="direction"),
        pytest.param(tcp(A, B, 80, 40001, "S"), "lxc1", DENIED, id="ports the other way round"),
        pytest.param(tcp(A, B, 40001, flags="A"), "lxc1", DENIED, id="midway"),
        pytest.param(tcp(A, B, 40001, flags="SF"), "lxc1", DENIED, id="SYN with FIN"),
        pytest.param(echo(A, B), "lxc1", DENIED, id="echo"),
        pytest.param(tcp(A, B, 40001), "lxc2", DropReason.INVALID_SOURCE, id="link"),
        pytest.param(tcp(A._replace(mac=B.mac), B, 40001), "lxc1", DropReason.INVALID_MAC, id="MAC address"),
    ],
)
def test_a_precedent_admits_nothing_else(here: Node, packet: bytes, device: str, reason: int) -> None:
    set_precedent(here, tcp(A, B, 40000))
    assert reason_of(here, packet, device) == reason


def test_a_flow_by_precedent_is_revoked_as_any_other(here: Node) -> None:
    set_precedent(here, udp(A, B, 40000))
    assert reason_of(here, udp(A, B, 40001)) == 0
    here.note_change()
    assert reason_of(here, udp(A, B, 40001)) == DENIED


def test_none_is_followed_or_set_while_a_change_is_under_way(here: Node) -> None:
    open_all(here)
    reason_of(here, tcp(A, B, 40000))
    here.change.add_u32(0)
    try:
        assert reason_of(here, tcp(A, B, 40001)) == 0
        close_silently(here, B.slot)
        assert reason_of(here, tcp(A, B, 40002)) == DENIED
    finally:
        here.change.add_u32(0, ChangePart.DONE - 1)


def test_a_flow_to_another_node_itself_sets_none(here: Node) -> None:
    """Behind each of its ports there may be another client."""
    other = Pod(OTHER_NODE, REMOTE_NODE)
    set_precedent(here, tcp(A, other, 40000))
    assert reason_of(here, tcp(A, other, 40001)) == DENIED


def test_a_change_without_a_word_is_late_by_two_ticks_at_most() -> None:
    with node(variables={"precedent_ticks": defaults.PRECEDENT_TICKS}) as here:
        populate(here)
        set_precedent(here, tcp(A, B, 40000))
        time.sleep(4 / TICKS_PER_SECOND)
        assert reason_of(here, tcp(A, B, 40001)) == DENIED


def test_what_an_audit_lets_through_is_counted_and_reported_each_time(here: Node) -> None:
    open_all(here, audit=True)
    before = here.counted(Outcome.AUDITED, Hook.FROM_POD)
    for port in (40000, 40001):
        here.run("from_pod", tcp(A, B, port), "lxc1")
    assert [(event.audited, event.port) for event in here.events()] == [(1, (40000, 80)), (1, (40001, 80))]
    assert here.counted(Outcome.AUDITED, Hook.FROM_POD) == before + 2


def test_a_connection_in_the_place_of_a_closed_one_begins_anew_and_is_not_charged_again() -> None:
    with node() as here, closing(FlowQuota(here.objects, share=0.5, sweep_seconds=300)) as quota:
        populate(here)
        quota.end(quota.begin(), CoarseClock(here.objects.program("read_clock")).now())
        set_precedent(here, tcp(A, B))
        here.run("from_pod", tcp(B, A, 80, 40000, "R"), "lxc2")
        assert here.flow()[1].state
        assert reason_of(here, tcp(A, B)) == 0
        _, entry = here.flow()
        assert (entry.state, sorted(side.packets for side in entry.side)) == (0, [0, 1])
        assert quota.held(A.id * 4 + 2) == 1


def test_a_closed_connection_of_the_other_end_lends_its_entry_to_nobody(here: Node) -> None:
    open_all(here)
    reason_of(here, tcp(B, A, 80, 40001, "S"), "lxc2")
    here.run("from_pod", tcp(A, B, 40001, flags="R"), "lxc1")
    ((key, closed),) = here.flows.items()
    assert closed.state
    reason_of(here, tcp(A, B, 40000))
    assert reason_of(here, tcp(A, B, 40001)) == 0
    assert [entry.initiator for each, entry in here.flows.items() if each == key] == [1 - closed.initiator]
