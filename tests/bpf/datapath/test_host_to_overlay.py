"""Tests packets from the host to pods on other nodes, through the tunnel device."""

import pytest
from scapy.packet import Raw

from cilia.abi.enums import DropReason, Hook
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import (
    A6,
    GATEWAY,
    GATEWAY6,
    GATEWAY_MAC,
    HOST,
    NODE,
    NODE6,
    R6,
    TC_ACT_OK,
    TC_ACT_SHOT,
    W6,
    A,
    Node,
    Pod,
    R,
    W,
)
from tests.bpf.datapath.test_fragments import datagram, fragment

OWN = [(Pod(NODE, HOST), R), (Pod(GATEWAY, HOST), R), (Pod(NODE6, HOST), R6), (Pod(GATEWAY6, HOST), R6)]


@pytest.mark.parametrize(("source", "target"), OWN, ids=["node", "gateway", "node, IPv6", "gateway, IPv6"])
def test_the_host_reaches_a_pod_of_another_node(here: Node, source: Pod, target: Pod) -> None:
    before = here.counted(0, Hook.TO_OVERLAY)
    frame = tcp(source, target)
    ran = here.run("to_overlay", frame, "overlay")
    assert (ran.retval, ran.packet) == (TC_ACT_OK, frame[:6] + GATEWAY_MAC + frame[12:])
    assert here.counted(0, Hook.TO_OVERLAY) == before + 1
    assert here.events() == []


STRAYS = {
    "a pod's packet": (tcp(A, R), DropReason.INVALID_SOURCE),
    "a pod's packet of IPv6": (tcp(A6, R6), DropReason.INVALID_SOURCE),
    "the world's packet": (tcp(W, R), DropReason.INVALID_SOURCE),
    "to nobody's address": (tcp(Pod(GATEWAY, HOST), W), DropReason.NO_ENDPOINT),
    "to nobody's address of IPv6": (tcp(Pod(GATEWAY6, HOST), W6), DropReason.NO_ENDPOINT),
}


@pytest.mark.parametrize(("packet", "reason"), STRAYS.values(), ids=STRAYS)
def test_invalid_host_packet_to_tunnel_is_dropped(here: Node, packet: bytes, reason: int) -> None:
    assert here.run("to_overlay", packet, "overlay").retval == TC_ACT_SHOT
    (event,) = here.events()
    assert event.reason == reason


@pytest.mark.parametrize(("source", "target"), [(Pod(NODE, HOST), R), (Pod(NODE6, HOST), R6)], ids=["IPv4", "IPv6"])
def test_all_host_fragments_reach_remote_pod(here: Node, source: Pod, target: Pod) -> None:
    parts = fragment((source, target), datagram(24)), fragment((source, target), Raw(bytes(8)), 4, more=False)
    assert [here.run("to_overlay", frame, "overlay").retval for frame in parts] == [TC_ACT_OK, TC_ACT_OK]
