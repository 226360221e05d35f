"""Tests the host firewall with real sockets, attached next to the programs of cilia.c."""

import socket
from contextlib import contextmanager

import pytest
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether
from scapy.layers.vxlan import VXLAN

from cilia.abi.enums import DropReason
from laboratory.datapath import rig
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import EGRESS, INGRESS, NODE, OTHER_NODE, A, R, W
from laboratory.datapath.talk import TCPS
from laboratory.service_maps import service_view, set_services
from tests.bpf.host.machine import HOST, configure, open_socket

DATAGRAM = socket.SOCK_DGRAM


@contextmanager
def connection(client, server):
    with open_socket(*server, 8080) as listener, open_socket(*client) as near:
        listener.listen()
        near.connect((server[1], 8080))
        with listener.accept()[0] as far:
            far.settimeout(near.gettimeout())
            for each in (near, far):  # no retransmission reaches a later test
                each.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1" + bytes(7))
            yield near, far


@pytest.mark.parametrize("speaker", [1, -1], ids=["client speaks", "server speaks"])
@pytest.mark.parametrize("direction", [INGRESS, EGRESS])
def test_connection_older_than_the_policy_keeps_its_direction(machine, ends, direction, speaker):
    places = (machine.inside, ends[0].address), (machine.world, ends[1].address)
    machine.allow(direction, 6, 8080)
    with connection(*places[:: 1 if direction == EGRESS else -1]) as sockets:
        first, second = sockets[::speaker]
        machine.forget()
        for sender, receiver in ((first, second), (second, first)):
            sender.send(b"x")
            assert receiver.recv(1) == b"x"
        rig.empty(machine.node.policy)
        machine.allow(1 - direction)
        machine.forget()
        first.send(b"y")
        assert machine.await_drop(sockets[0].getsockname()[1]).direction == direction


def test_local_pod_needs_a_rule_also_on_its_fast_path(machine):
    machine.allow(INGRESS, 6, 8080, A.identity)
    with connection((machine.pod, A.address), (machine.inside, NODE)) as (client, server):
        client.send(b"x")
        assert server.recv(1) == b"x"
        rig.empty(machine.node.policy)
        machine.node.allow(A, EGRESS)
        client.send(b"y")
        assert [machine.await_drop(8080).direction for _ in "12"] == [INGRESS] * 2


def test_remote_pod_has_the_identity_of_its_tunnel_key(machine):
    machine.allow(INGRESS, 17, 99, 2001)
    frame = udp(R._replace(address="10.2.0.44", mac=A.mac), HOST, dport=99)
    with (
        open_socket(machine.inside, NODE, 99, DATAGRAM) as server,
        open_socket(machine.world, OTHER_NODE, 0, DATAGRAM) as tunnel,
    ):
        tunnel.sendto(bytes(VXLAN(vni=2002, flags=8)) + frame, (NODE, 8472))
        assert machine.await_drop(99).identity == (2002, rig.HOST)
        tunnel.sendto(bytes(VXLAN(vni=2001, flags=8)) + frame, (NODE, 8472))
        assert server.recvfrom(99)[1][0] == "10.2.0.44"


@pytest.mark.parametrize(("source", "port"), [(NODE, 8472), ("203.0.113.5", 99)], ids=["tunnel port", "foreign source"])
def test_process_cannot_pass_as_tunnel_or_forwarded_traffic(machine, source, port):
    with open_socket(machine.inside, source, 0, DATAGRAM) as client:
        client.sendto(b"x", (W.address, port))
        assert machine.await_drop(port).reason == DropReason.POLICY_DENIED


def test_fragmented_datagrams_pass_in_both_directions(machine, ends):
    host, peer = ends
    machine.allow(EGRESS, 17, 99)
    with (
        open_socket(machine.inside, host.address, 0, DATAGRAM) as client,
        open_socket(machine.world, peer.address, 99, DATAGRAM) as server,
    ):
        client.sendto(bytes(5000), (peer.address, 99))
        server.sendto(*server.recvfrom(9000))
        assert client.recv(9000) == bytes(5000)


def test_denied_connection_is_reset_if_denials_have_responses(machine, monkeypatch):
    with machine.load(deny_response_rate=100) as responding:
        monkeypatch.setattr(machine, "objects", responding)
        ran = machine.run("host_egress", tcp(HOST, W))
    frame = Ether(ran.packet)
    assert (ran.retval, frame.payload.dst, frame[TCP].flags) == (rig.TC_ACT_REDIRECT, NODE, "RA")


def test_service_backend_in_the_host_needs_a_rule_for_its_own_port(machine):
    talk = TCPS[0]
    set_services(machine.node.objects, service_view([NODE]))
    machine.allow(INGRESS, 6, talk.frontend.port)
    with open_socket(machine.inside, NODE, talk.remote.port) as server, open_socket(machine.world, W.address) as client:
        configure(machine.world, f"route replace {talk.frontend.address} via {NODE} dev beyond onlink")
        server.listen()
        client.setblocking(False)
        client.connect_ex((talk.frontend.address, talk.frontend.port))
        assert machine.await_drop(client.getsockname()[1]).port[1] == talk.remote.port
        machine.allow(INGRESS, 6, talk.remote.port)
        with server.accept()[0] as accepted:
            assert accepted.getpeername() == client.getsockname()
    set_services(machine.node.objects)
