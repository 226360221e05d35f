"""Translation, errors and probes at one gateway."""

import socket

import pytest
from msgspec.structs import replace
from scapy.layers.inet import UDP, fragment
from scapy.layers.inet6 import fragment6
from scapy.layers.l2 import Ether
from scapy.utils import checksum

from cilia.abi.enums import DropReason, EgressFrame, Hook
from cilia.abi.structs import EgressProbe
from laboratory.datapath.packets import echo, error, is_ipv6, sent, tcp, udp
from laboratory.datapath.rig import Pod, R, W, mapped
from tests.bpf.egress_nat.network import FLOATING, OWN, THIRD_NODE, source_of


def transport(frame) -> bytes:
    """Return the L4 header and payload. Their checksum also covers the addresses."""
    return bytes(Ether(bytes(frame)).payload.payload)


def large(source, destination, sport, dport, size):
    flags = {} if is_ipv6(source) else {"flags": "DF"}
    return sent(source, destination, UDP(sport=sport, dport=dport), b"x" * size, **flags)


def split(source, destination, sport, dport):
    whole = Ether(sent(source, destination, UDP(sport=sport, dport=dport), b"x" * 2500))
    return [bytes(each) for each in (fragment6(whole, 1200) if is_ipv6(source) else fragment(whole, 1200))]


@pytest.mark.parametrize("make", [tcp, udp])
@pytest.mark.parametrize("group", [OWN, FLOATING], ids=["own", "floating"])
def test_flow_is_translated_in_both_directions(gateway, ends, make, group):
    pod, server = ends
    left = gateway.send(make(pod, server, 40000, 80), group)
    assert left.payload.src in (group.addresses or (gateway.address, "2001:db8::11"))
    assert transport(left) == transport(make(source_of(left), server, left.sport, 80))
    assert gateway.send(make(pod, server, 40000, 80), group).sport == left.sport
    back = gateway.reply(make(server, source_of(left), 80, left.sport))
    assert bytes(back)[12:] == make(server, pod, 80, 40000)[12:]


def test_ping_gets_its_identifier_back(gateway, ends):
    pod, server = ends
    left = gateway.send(echo(pod, server))
    back = gateway.reply(echo(server, source_of(left), 0, left.payload.payload.id))
    assert bytes(back)[12:] == echo(server, pod, 0)[12:]


def test_icmp_errors_are_translated_in_both_directions(gateway, ends):
    pod, server = ends
    left = gateway.send(udp(pod, server))
    back = gateway.reply(error(server, source_of(left), bytes(left)))
    assert (back.payload.dst, back[3].src, back[4].sport) == (pod.address, pod.address, 40000)
    out = gateway.send(error(pod, server, udp(server, pod, 53, 40000)))
    assert (out.payload.src, out[3].dst, out[4].dport) == (left.payload.src, left.payload.src, left.sport)


def test_fragments_are_translated_in_both_directions(gateway, ends):
    pod, server = ends
    left = [gateway.send(each, FLOATING) for each in split(pod, server, 40000, 99)]
    assert [each.payload.src in FLOATING.addresses for each in left] == [True] * 3
    ((key, _),) = gateway.maps.ports.items()
    back = [gateway.reply(each) for each in split(server, source_of(left[0]), 99, key.local_port)]
    assert [each.payload.dst for each in back] == [pod.address] * 3


def test_pod_learns_the_mtu_of_the_gateways_route(gateway, ends):
    pod, server = ends
    gateway.tunnel(large(pod, server, 40000, 99, 1350))
    _, back = gateway.world.receive()
    assert int.from_bytes(transport(back)[4:8]) == 1300
    assert (back.payload.dst, back[3].src, back[4].sport) == (pod.address, pod.address, 40000)


def test_server_learns_the_mtu_of_the_tunnel_from_an_error_that_offload_cannot_spoil(gateway, ends):
    pod, server = ends
    left = gateway.send(udp(pod, server, 40000, 99))
    gateway.inject(large(server, source_of(left), 99, left.sport, 1440))
    told = gateway.capture()
    assert int.from_bytes(transport(told)[4:8]) == 1450
    assert (told.payload.src, told[3].dst, told[4].dport) == (left.payload.src, left.payload.src, left.sport)
    assert checksum(bytes(told)[-48:]) == told[4].chksum


def test_expired_ttl_is_reported_to_the_pod(gateway, ends):
    pod, server = ends
    gateway.tunnel(sent(pod, server, UDP(sport=40000, dport=99), **{"hlim" if is_ipv6(pod) else "ttl": 1}))
    assert transport(gateway.world.receive()[1])[0] == (3 if is_ipv6(pod) else 11)


def test_unknown_connection_is_reset_at_once(gateway, ends):
    pod, server = ends
    gateway.tunnel(tcp(pod, server, flags="A", ack=777))
    header, back = gateway.world.receive()
    assert (header.kind, header.group) == (EgressFrame.REPLY, OWN.id)
    assert (back.payload.src, back[2].flags, back[2].seq) == (server.address, "R", 777)
    assert gateway.sweep() == 0


def test_connection_is_reset_when_its_group_gets_another_address(gateway):
    gateway.send(tcp(R, W))
    gateway.serve(replace(OWN, interface="eth1"))
    gateway.tunnel(tcp(R, W, flags="A"))
    assert gateway.world.receive()[1][2].flags == "R"


@pytest.mark.parametrize("choice", [{"interface": "eth1"}, {"egress_ipv4": "203.0.113.5"}])
def test_address_of_a_second_uplink_leaves_through_it(gateway, choice):
    gateway.serve(replace(OWN, **choice))
    gateway.tunnel(tcp(R, W))
    left = gateway.capture("eth1")
    assert left.payload.src == "203.0.113.5"
    assert gateway.reply(tcp(W, source_of(left), 80, left.sport), "eth1").dport == 40000


@pytest.mark.parametrize(
    "options", [{"node": THIRD_NODE}, {"vni": R.identity}, {"group": replace(OWN, id=99)}, {"kind": EgressFrame.COPY}]
)
def test_frame_from_a_wrong_sender_neither_opens_nor_uses_a_mapping(gateway, options):
    gateway.send(udp(R, W, 40000, 1))
    for port in (1, 2):
        gateway.tunnel(udp(R, W, 40000, port), **options)
    assert gateway.send(udp(R, W, 40000, 3)).dport == 3
    assert gateway.sweep() == 2


def test_packet_without_a_mapping_is_dropped_only_for_a_floating_address(gateway):
    before = gateway.drops(DropReason.CT_INVALID, Hook.FROM_UPLINK)
    for address in (FLOATING.egress_ipv4, gateway.address):
        gateway.inject(tcp(W, Pod(address, 0), 80, 5000))
    assert gateway.capture()[2].flags == "R"
    assert gateway.drops(DropReason.CT_INVALID, Hook.FROM_UPLINK) == before + 1


def test_probe_is_answered_with_the_addresses_only_if_the_group_can_be_served(gateway):
    gateway.serve(replace(OWN, egress_ipv4="192.0.2.77"), FLOATING)
    for group in (OWN, replace(OWN, id=99), FLOATING):
        gateway.probe(group)
    header, answer = gateway.world.receive()
    assert (header.kind, header.group) == (EgressFrame.ANSWER, FLOATING.id)
    addresses = socket.inet_aton(FLOATING.egress_ipv4), mapped(FLOATING.egress_ipv6)
    assert EgressProbe.unpack(bytes(answer)[14:]) == (b"a cookie", b"name", *addresses)
