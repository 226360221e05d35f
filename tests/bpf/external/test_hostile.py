"""Tests malformed frames of established Service flows at the uplink's TC and XDP hooks."""

import socket
import struct
from random import Random

import pytest

from cilia.abi.enums import Way
from cilia.contracts.services import Forwarding
from laboratory.datapath.edge import (
    Edge,
    framed,
)
from laboratory.datapath.rig import (
    HOST,
    INGRESS,
    REMOTE_NODE,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    TC_ACT_UNSPEC,
    A,
    empty,
    mapped,
)
from laboratory.datapath.talk import Talk
from tests.bpf.fuzz.frames import broken

FRAMES = 1500
XDP_PASS, XDP_TX = 2, 3


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_xdp_leaves_malformed_frame_unchanged_or_handles_it_like_tc(edge: Edge, talk: Talk, way: Way) -> None:
    edge.serve(talk.remote, forwarding=Forwarding[way.name])
    edge.connect(talk)
    pick, relayed, ((number, flow),) = Random(str(talk)), 0, edge.flows.items()
    whole = [framed(talk.packet(*ends, "A")) for ends in ((talk.client, talk.frontend), (talk.remote, talk.node))]
    for _ in range(FRAMES):
        frame = broken(pick, pick.choice(whole)).ljust(14)
        with edge.here.namespace.inside():
            ran = edge.xdp.test_run(frame, struct.pack("=6I", 0, len(frame), 0, edge.here.devices["uplink"], 0, 0))
        if ran.retval != XDP_TX:
            assert ran[:2] == (XDP_PASS, frame)
            continue
        relayed += 1
        by_tc = edge.here.run("from_uplink", frame, "uplink")
        assert by_tc.retval == TC_ACT_REDIRECT
        assert ran.packet[62:] == by_tc.packet[12:] if edge.has_overlay else ran.packet == by_tc.packet
        edge.flows.update(number, flow)
    assert relayed > FRAMES // 50


def test_malformed_external_service_packet_cannot_spoof_node_or_reach_non_backend(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local, talk.remote)
    edge.here.set_ports(61_000, 65_535)
    empty(edge.here.policy)
    for identity in (HOST, REMOTE_NODE):
        edge.here.allow(A, INGRESS, identity)
    pick, first, relayed = Random(str(talk)), talk.packet(talk.client, talk.frontend), 0
    whole = [
        first,
        talk.error(talk.packet(talk.frontend, talk.client)),
        *talk.fragments(talk.client, talk.node_port)[:1],
    ]
    whole += [talk.packet(talk.client.at(port), talk.frontend) for port in range(1, 30)]
    whole += 5 * [
        talk.noted(each, way) for each in (first, talk.packet(talk.client, talk.local)) for way in (Way.SNAT, Way.DSR)
    ]
    source, to = (slice(22, 38), slice(38, 54)) if talk.is_ipv6 else (slice(26, 30), slice(30, 34))
    for _ in range(FRAMES):
        frame = broken(pick, framed(pick.choice(whole))).ljust(54)
        ran = edge.here.run("from_uplink", frame, "uplink")
        if ran.retval == TC_ACT_SHOT or ran[:2] == (TC_ACT_UNSPEC, frame) or ran.packet[to] == frame[source]:
            continue
        relayed += 1
        assert mapped(talk.remote.address).endswith(ran.packet[to])
        is_error = frame[20 if talk.is_ipv6 else 23] in (socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)
        assert is_error or ran.packet[to.stop + 8 :].startswith(frame[source]), "a note names its client"
    assert relayed > FRAMES // 100
    assert set(edge.keys.keys()) == {key for _, flow in edge.flows.items() for key in (flow.outer, flow.inner)}
