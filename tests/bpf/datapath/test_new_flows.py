"""First packets of flows: each is evaluated by policy, whatever was allowed before it."""

from collections.abc import Callable
from contextlib import closing

import pytest

from cilia.abi.enums import DropReason, Hook, Outcome
from cilia.kernel.datapath.clock import CoarseClock
from laboratory.datapath.packets import echo, tcp, udp
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    R6,
    A,
    B,
    Node,
    Pod,
    R,
    W,
    node,
    populate,
)
from services.agent.core.conntrack.quota import FlowQuota
from tests.bpf.datapath.test_denials import reason_of
from tests.bpf.datapath.test_fast_path import close_silently

pytestmark = pytest.mark.usefixtures("one_cpu")
DENIED = DropReason.POLICY_DENIED


def open_all(here: Node, *, audit: bool = False) -> None:
    for pod in (A, B):
        for direction in (EGRESS, INGRESS):
            here.allow(pod, direction, deny=audit, audit=audit)


def allow_once(here: Node, packet: bytes) -> None:
    """Allow a packet, and then deny everything without updating the change counter."""
    open_all(here)
    assert reason_of(here, packet) == 0
    for pod in (A, B):
        close_silently(here, pod.slot)


@pytest.mark.parametrize("make", [tcp, udp])
@pytest.mark.parametrize("ends", [(A, B), (A6, B6), (A, R), (A6, R6), (A, W)], ids=lambda ends: ends[1].address)
def test_each_new_flow_between_same_pods_gets_policy_lookup(
    here: Node, ends: tuple[Pod, Pod], make: Callable[..., bytes]
) -> None:
    allow_once(here, make(*ends, 40000))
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
def test_allow_verdict_of_one_flow_is_not_reused_for_different_flow(
    here: Node, packet: bytes, device: str, reason: int
) -> None:
    allow_once(here, tcp(A, B, 40000))
    assert reason_of(here, packet, device) == reason


def test_each_policy_audit_mode_flow_is_counted_and_reported(here: Node) -> None:
    open_all(here, audit=True)
    before = here.counted(Outcome.AUDITED, Hook.FROM_POD)
    for port in (40000, 40001):
        here.run("from_pod", tcp(A, B, port), "lxc1")
    assert [(event.audited, event.port) for event in here.events()] == [(1, (40000, 80)), (1, (40001, 80))]
    assert here.counted(Outcome.AUDITED, Hook.FROM_POD) == before + 2


def test_connection_reusing_closed_conntrack_entry_counts_once_against_quota() -> None:
    with node(programs=POD_PROGRAMS) as here, closing(FlowQuota(here.objects, share=0.5, sweep_seconds=300)) as quota:
        populate(here)
        quota.end_sweep(quota.begin_sweep(), CoarseClock(here.objects.program("read_clock")).now())
        open_all(here)
        assert reason_of(here, tcp(A, B)) == 0
        here.run("from_pod", tcp(B, A, 80, 40000, "R"), "lxc2")
        assert here.flow()[1].state
        assert reason_of(here, tcp(A, B)) == 0
        _, entry = here.flow()
        assert (entry.state, sorted(side.packets for side in entry.side)) == (0, [0, 1])
        assert quota.flow_count(A.id * 4 + 2) == 1


def test_reverse_connection_does_not_inherit_closed_conntrack_entry(here: Node) -> None:
    open_all(here)
    reason_of(here, tcp(B, A, 80, 40001, "S"), "lxc2")
    here.run("from_pod", tcp(A, B, 40001, flags="R"), "lxc1")
    ((key, closed),) = here.flows.items()
    assert closed.state
    reason_of(here, tcp(A, B, 40000))
    assert reason_of(here, tcp(A, B, 40001)) == 0
    assert [entry.initiator for each, entry in here.flows.items() if each == key] == [1 - closed.initiator]
