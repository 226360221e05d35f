"""ICMP errors that reach a node without their flow are copied to the other nodes."""

from contextlib import closing

import pytest
from scapy.layers.inet import ICMP
from scapy.layers.inet6 import ICMPv6DestUnreach
from scapy.packet import Raw

from cilia.abi import maps
from cilia.abi.enums import DropReason, EntryNodeLimit, SharedBudget
from cilia.abi.structs import EntryNode, EventBudget
from cilia.kernel.datapath.clock import CoarseClock
from cilia.runtime.net.readiness import readable
from laboratory.datapath import rig
from laboratory.datapath.edge import PEER, POD, TICKS, framed, wired
from laboratory.datapath.talk import ROUTERS

RATE = 128
FAR = [(f"198.18.0.{number}", f"2001:db8:18::{number}") for number in range(1, 101)]


@pytest.fixture(scope="module")
def routed():
    with wired(has_overlay=False, error_copy_rate=RATE, crosses_routers=1) as edge:
        yield edge


@pytest.fixture
def edge(routed, talk):
    routed.renew()
    routed.serve(talk.local)
    list_nodes(routed, [(rig.OTHER_NODE, rig.OTHER_NODE6), FAR[0]])
    set_credit(routed, RATE)
    return routed


def list_nodes(edge, nodes):
    with edge.here.objects.map(maps.ENTRY_NODES) as table:
        for index, addresses in enumerate(nodes):
            table.update(index, EntryNode(*map(rig.mapped, addresses), len(nodes)))


def set_credit(edge, copies):
    now = CoarseClock(edge.here.objects.program("read_clock")).now()
    with closing(edge.here.objects.map(maps.EVENT_BUDGETS)) as budget:
        budget.update(SharedBudget.ERROR_COPIES, EventBudget(now, copies * TICKS))


def too_big(talk, source=None, to=None, *, about=None, hops=64):
    """Return an error about a reply of the frontend, optionally with other outer addresses."""
    about = about or talk.packet(talk.frontend, talk.client)
    usual = talk.read(talk.error(about))
    icmp = usual.payload
    delattr(icmp, "cksum" if talk.is_ipv6 else "chksum")
    return bytes(talk.ip(source or usual.src, to or usual.dst, hops) / icmp)


def copies_of(edge, packet):
    """Return the errors that leave the uplink while the program handles and consumes a packet."""
    assert edge.here.run("from_uplink", framed(packet), "uplink").retval == rig.TC_ACT_SHOT
    frames = []
    while readable([edge.wire], 0.02):
        frames.append(edge.wire.recv(1 << 16)[14:])
    return [each for each in frames if each.endswith(packet[-40:])]


def test_icmp_error_for_unknown_service_flow_is_relayed_once_to_each_ingress_node(edge, talk):
    wanted = [too_big(talk, talk.node.address, to) for to in (talk.peer.address, FAR[0][talk.is_ipv6])]
    assert sorted(copies_of(edge, too_big(talk))) == sorted(wanted)
    assert not list(edge.flows.keys())


def test_icmp_error_relayed_between_nodes_reaches_backend_of_known_flow(edge, talk):
    edge.from_world(talk.packet(talk.client, talk.frontend))
    wanted = too_big(talk, talk.peer.address, about=talk.packet(talk.local, talk.client))
    assert edge.from_world(too_big(talk, talk.peer.address, talk.node.address)) == (POD, wanted)


def test_relayed_icmp_error_for_unknown_flow_is_not_relayed_again_or_reported(edge, talk):
    assert copies_of(edge, too_big(talk, talk.peer.address, talk.node.address)) == []
    assert not edge.here.events()


def test_relayed_icmp_error_must_come_from_node_and_concern_external_service_ip(edge, talk):
    assert edge.is_for_host(framed(too_big(talk, talk.stranger.address, talk.node.address)))
    about = talk.packet(talk.local, talk.client)
    assert edge.is_for_host(framed(too_big(talk, talk.peer.address, talk.node.address, about=about)))


def test_node_port_and_oversized_icmp_errors_are_not_relayed_to_other_nodes(edge, talk):
    assert edge.from_world(talk.error(talk.packet(talk.node_port, talk.client))) is DropReason.CT_INVALID
    large = talk.error(talk.packet(talk.frontend, talk.client, size=1400), quoted=1300)
    assert edge.from_world(large) is DropReason.CT_INVALID


def test_icmp_error_relay_to_other_nodes_is_limited_per_error_and_per_second(edge, talk):
    list_nodes(edge, FAR)
    counts = [len(set(copies_of(edge, too_big(talk)))) for _ in range(3)]
    assert counts == [EntryNodeLimit.MAX_ERROR_COPIES] * 2 + [0]


def test_half_of_icmp_relay_rate_limit_is_reserved_for_mtu_errors(edge, talk):
    list_nodes(edge, FAR[:40])
    icmp = ICMPv6DestUnreach(code=4) if talk.is_ipv6 else ICMP(type=3, code=3)
    ip = talk.ip(ROUTERS[talk.is_ipv6], talk.frontend.address)
    refusal = bytes(ip / icmp / Raw(talk.packet(talk.frontend, talk.client)))
    assert [len(copies_of(edge, each)) for each in (refusal, refusal, too_big(talk))] == [40, 0, 40]


def test_original_icmp_error_is_forwarded_to_unresolved_neighbour(edge, talk):
    silent = "192.0.2.77", "2001:db8::77"
    list_nodes(edge, [silent])
    action, frame = edge.here.run("from_uplink", framed(too_big(talk)), "uplink")[:2]
    assert (action, frame[14:]) == (rig.TC_ACT_REDIRECT, too_big(talk, talk.node.address, silent[talk.is_ipv6]))


def test_icmp_error_relayed_across_routers_has_node_source_address(edge, talk):
    edge.serve(talk.remote)
    edge.connect(talk)
    wanted = too_big(talk, talk.node.address, about=talk.packet(talk.remote, talk.node), hops=63)
    assert edge.from_world(too_big(talk)) == (PEER, wanted)
