"""Ports, shares and ageing of a gateway's mappings."""

import socket

import pytest

from cilia.abi.enums import DropReason
from cilia.abi.structs import NatEntry, NatKey
from cilia.contracts.egress import PortExhaustion
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import A, R, W, mapped
from tests.bpf.egress_nat.network import MAPPINGS, OWN, THIRD_NODE, THIRD_POD, source_of
from tests.bpf.host.machine import open_socket


def connect(gateway, port=40000):
    gateway.send(tcp(R, W, port))
    return gateway.send(tcp(R, W, port, flags="A", ack=1000))


@pytest.mark.parametrize("make", [tcp, udp])
def test_datagram_flow_or_unanswered_syn_expires_after_a_minute(gateway, make):
    gateway.send(make(R, W))
    assert (gateway.sweep(40), gateway.sweep(25)) == (1, 0)
    assert (gateway.nat.items(), gateway.maps.pressure()) == ([], 0)


def test_idle_connection_stays_until_both_ends_have_closed_it(gateway):
    left = connect(gateway)
    gateway.send(tcp(R, W, flags="FA"))
    assert gateway.sweep(80_000) == 1
    gateway.reply(tcp(W, source_of(left), 80, left.sport, "FA"))
    assert (gateway.sweep(), gateway.sweep(11)) == (1, 0)


@pytest.mark.parametrize(("sequence", "remaining"), [(1000, 0), (1 << 30, 1)])
def test_reset_of_the_server_ends_a_mapping_only_within_the_window(gateway, sequence, remaining):
    left = connect(gateway)
    gateway.reply(tcp(W, source_of(left), 80, left.sport, "R", seq=sequence))
    assert gateway.sweep(11) == remaining


def test_port_exhaustion_is_reported_and_takes_over_only_closed_connections(gateway):
    gateway.serve(OWN, ports=(2000, 2003))
    ports = [connect(gateway, 40000 + each).sport for each in range(4)]
    assert sorted(ports) == [2000, 2001, 2002, 2003]
    gateway.age(7000)
    gateway.tunnel(tcp(R, W, 50000))
    assert gateway.send(tcp(R, W, 50000, 443)).dport == 443
    assert gateway.maps.read_shortages() == {OWN.id: (PortExhaustion(gateway.address, f"{W.address}:80/TCP", 1),)}
    assert [gateway.send(tcp(R, W, 40000 + each, flags="A")).sport for each in range(4)] == ports
    gateway.send(tcp(R, W, 40002, flags="R"))
    gateway.age(2)
    assert gateway.send(tcp(R, W, 50000)).sport == ports[2]


def test_one_node_leaves_a_share_of_the_mappings_to_the_others(gateway):
    before = gateway.drops(DropReason.NAT_QUOTA)
    for port in range(MAPPINGS * 4 // 5):
        gateway.send(tcp(R, W, 40000 + port))
    gateway.tunnel(tcp(R, W, 50000))
    assert gateway.send(tcp(THIRD_POD, W, 40000, 443), node=THIRD_NODE).dport == 443
    assert gateway.drops(DropReason.NAT_QUOTA) == before + 1


def test_mapping_avoids_the_ports_of_sockets_and_masquerading_and_reserves_its_own(gateway):
    gateway.serve(OWN, ports=(2000, 2002))
    key = NatKey(mapped(W.address), mapped(gateway.address), 53, 2000, socket.IPPROTO_UDP, 1)
    gateway.nat.update(key, NatEntry(0, 0, 0, 1, 40000, mapped(A.address), 0))
    with open_socket(gateway.namespace, gateway.address, 2001, socket.SOCK_DGRAM):
        for _ in range(8):
            assert gateway.send(udp(R, W)).sport == 2002
            assert gateway.nat.lookup(key._replace(local_port=2002)).is_node
            assert gateway.sweep(100) == 0


def test_node_gets_the_replies_once_it_has_sent_from_a_reserved_port(gateway):
    left = gateway.send(udp(R, W))
    ((key, entry),) = gateway.nat.items()
    gateway.nat.update(key, entry._replace(checked=entry.checked ^ 1))  # as to_uplink does
    with open_socket(gateway.namespace, gateway.address, left.sport, socket.SOCK_DGRAM) as own:
        gateway.inject(udp(W, source_of(left), 53, left.sport))
        assert own.recvfrom(100)[1] == (W.address, 53)
    assert gateway.send(udp(R, W)).sport != left.sport


def test_sweep_restores_a_reservation_that_has_expired(gateway):
    connect(gateway)
    (key,) = gateway.nat.keys()
    gateway.nat.delete(key)
    assert (gateway.sweep(), list(gateway.nat.keys())) == (1, [key])
