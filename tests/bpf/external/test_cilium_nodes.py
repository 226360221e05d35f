"""Tests the tunnel between this node and a node that runs Cilium."""

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.vxlan import VXLAN
from scapy.packet import Raw

from cilia.abi.enums import DropReason, IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.services import Forwarding
from cilia.runtime.net.readiness import readable
from laboratory.datapath.edge import PEER, PEER_MAC, POD, ROUTER, framed, got, wired
from laboratory.datapath.rig import EGRESS, GATEWAY, GATEWAY6, INGRESS, NODE, OTHER_NODE, R6, REMOTE_NODE, WORLD, A, R
from laboratory.datapath.talk import TCPS, End

CILIUMS_NUMBER = 4711
ROUTERS = ("10.2.0.77", "fd00:2::77")
UNLISTED = ("10.2.0.99", "fd00:2::99")
pytestmark = pytest.mark.parametrize("talk", TCPS, ids=str)


@pytest.fixture(scope="module")
def beside():
    with wired(has_overlay=True, has_cilium_nodes=1) as made:
        yield made


@pytest.fixture
def edge(beside):
    beside.renew()
    entries = {OTHER_NODE: REMOTE_NODE, R.address: R.identity, R6.address: R.identity}
    entries |= dict.fromkeys(ROUTERS, REMOTE_NODE) | dict.fromkeys(("10.2.0.0/24", "fd00:2::/64"), Reserved.POD)
    for prefix, identity in entries.items():
        beside.here.locate(prefix, identity, OTHER_NODE, routed=prefix == OTHER_NODE, flags=IpcacheFlag.CILIUM)
    return beside


def from_cilium(edge, key, packet):
    tunnel = IP(src=OTHER_NODE, dst=NODE) / UDP(dport=8472, chksum=0) / VXLAN(vni=key, flags=8)
    return edge.from_world(bytes(tunnel / Raw(framed(packet))))


def test_pod_of_cilium_has_the_identity_of_its_address_and_not_of_its_key(edge, talk):
    edge.here.allow(A, INGRESS, R.identity)
    assert got(from_cilium(edge, CILIUMS_NUMBER, talk.packet(talk.remote, talk.local)), POD)
    unlisted = End(UNLISTED[talk.is_ipv6], 8080)
    assert from_cilium(edge, R.identity, talk.packet(unlisted, talk.local)) == DropReason.POLICY_DENIED
    edge.here.allow(A, INGRESS, Reserved.POD)
    assert got(from_cilium(edge, R.identity, talk.packet(unlisted, talk.local)), POD)


def test_client_that_cilium_relays_is_the_world_and_not_its_node(edge, talk):
    router = End(ROUTERS[talk.is_ipv6], 40_000)
    assert from_cilium(edge, REMOTE_NODE, talk.packet(router, talk.local)) == DropReason.POLICY_DENIED
    assert got(from_cilium(edge, WORLD, talk.packet(router.at(40_001), talk.local)), POD)


def test_denial_of_a_relayed_client_does_not_apply_to_its_node(edge, talk):
    edge.here.allow(A, INGRESS, WORLD, deny=True)
    edge.here.allow(A, INGRESS, REMOTE_NODE)
    router = End(ROUTERS[talk.is_ipv6], 40_000)
    assert from_cilium(edge, WORLD, talk.packet(router, talk.local)) == DropReason.DENIED_BY_RULE
    assert got(from_cilium(edge, REMOTE_NODE, talk.packet(router.at(40_001), talk.local)), POD)


@pytest.mark.parametrize("key", [WORLD, REMOTE_NODE, CILIUMS_NUMBER])
def test_cilium_cannot_send_from_an_address_outside_its_blocks(edge, talk, key):
    assert from_cilium(edge, key, talk.packet(talk.client, talk.local)) == DropReason.UNKNOWN_SENDER


def test_packet_for_cilium_has_the_key_that_makes_it_look_the_source_up(edge, talk):
    edge.here.allow(A, EGRESS)
    edge._link.send(framed(talk.packet(talk.local, talk.remote), source=A.mac))
    while readable([edge.wire], 10) and (frame := edge.wire.recv(1 << 16))[:6] != PEER_MAC:
        pass
    assert IP(frame[14:50])[VXLAN].vni == REMOTE_NODE


@pytest.mark.parametrize("forwarding", [Forwarding.SNAT, Forwarding.DSR])
def test_client_is_relayed_to_cilium_from_the_gateway_without_an_option(edge, talk, forwarding):
    edge.serve(talk.remote, forwarding=forwarding)
    gateway = End((GATEWAY, GATEWAY6)[talk.is_ipv6], talk.node.port)
    assert edge.from_world(talk.packet(talk.client, talk.frontend)) == (
        PEER,
        talk.packet(gateway, talk.remote, hops=63),
    )
    answer = talk.packet(talk.frontend, talk.client, "SA", 63)
    assert from_cilium(edge, CILIUMS_NUMBER, talk.packet(talk.remote, gateway, "SA")) == (ROUTER, answer)
