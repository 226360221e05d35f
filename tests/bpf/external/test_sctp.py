"""Compares SCTP Service traffic, byte by byte, with packets whose CRC32c scapy has computed."""

from socket import IPPROTO_SCTP
from typing import Any

import pytest
from scapy.layers.inet import fragment
from scapy.layers.inet6 import IPv6ExtHdrFragment, fragment6
from scapy.layers.sctp import SCTP, SCTPChunkData, SCTPChunkSACK
from scapy.packet import Packet, Raw

from cilia.abi.enums import DropReason, Way
from cilia.contracts.services import Backend, BackendState, Balancing, Forwarding, ServicePort
from laboratory.datapath.edge import PEER, POD, ROUTER, Edge, framed, got
from laboratory.datapath.rig import B6, EGRESS, GATEWAY, GATEWAY6, INGRESS, TC_ACT_SHOT, A, B, empty
from laboratory.datapath.talk import End, Talk
from laboratory.service_maps import HERE, WEB, service_view, set_services

PORTS = (ServicePort("signalling", IPPROTO_SCTP, 80, 8080, 30080),)


class Association(Talk):
    """Builds SCTP packets with one DATA chunk, and knows the ends inside the node."""

    def __init__(self, is_ipv6: bool) -> None:
        super().__init__(is_ipv6, IPPROTO_SCTP)
        self.cluster_ip = End(WEB.cluster_ips[is_ipv6], 80)
        self.pod = End((B, B6)[is_ipv6].address, 40_000)

    def packet(self, source: End, to: End, flags: str = "S", hops: int = 64, size: int = 100, **fields: Any) -> bytes:
        chunk = SCTPChunkData(data=(b"0123456789" * size)[: size - self.ip_bytes - 28])
        header = SCTP(sport=source.port, dport=to.port, tag=7, **fields)
        return bytes(self.ip(source.address, to.address, hops) / header / chunk)

    def cut(self, source: End, to: End, chunks: Packet) -> list[bytes]:
        """Return the IP fragments of a packet. The first has 256 bytes of it."""
        data = Raw(bytes(SCTP(sport=source.port, dport=to.port, tag=7) / chunks))
        ip = self.ip(source.address, to.address, may_be_cut=True)
        if self.is_ipv6:
            return list(map(bytes, fragment6(ip / IPv6ExtHdrFragment(id=7, nh=IPPROTO_SCTP) / data, 304)))
        ip.proto = IPPROTO_SCTP
        return list(map(bytes, fragment(ip / data, 256)))


@pytest.fixture(params=["IPv4", "IPv6"])
def sctp(request: pytest.FixtureRequest) -> Association:
    return Association(request.param == "IPv6")


def serve(edge: Edge, *backends: End, **balancing: Any) -> None:
    view = service_view([each.address for each in backends], ports=PORTS, balancing=Balancing(**balancing))
    set_services(edge.here.objects, view)
    for pod in (A, B):
        edge.here.allow(pod, EGRESS)
    edge.here.allow(A, INGRESS, B.identity)


def run(edge: Edge, packet: bytes, *, is_from_backend: bool = False) -> bytes:
    """Return a packet of B, or of the backend A, after from_pod; nothing if it is dropped."""
    pod = A if is_from_backend else B
    ran = edge.here.run("from_pod", framed(packet, source=pod.mac), pod.device)
    return b"" if ran.retval == TC_ACT_SHOT else ran.packet[14:]


@pytest.mark.parametrize("size", [72, 100, 1024, 3000])
def test_sctp_cluster_ip_translates_port_and_crc_both_ways(native: Edge, sctp: Association, size: int) -> None:
    serve(native, sctp.local)
    for _ in range(2):
        asked = run(native, sctp.packet(sctp.pod, sctp.cluster_ip, size=size))
        assert asked == sctp.packet(sctp.pod, sctp.local, size=size)
        answer = run(native, sctp.packet(sctp.local, sctp.pod, size=size), is_from_backend=True)
        assert answer == sctp.packet(sctp.cluster_ip, sctp.pod, size=size)


def test_sctp_hairpin_translates_both_ports(native: Edge, sctp: Association) -> None:
    serve(native, sctp.pod)
    asked = run(native, sctp.packet(sctp.pod, sctp.cluster_ip))
    gateway = End((GATEWAY, GATEWAY6)[sctp.is_ipv6], sctp.read(asked).sport)
    assert asked == sctp.packet(gateway, sctp.pod.at(8080))
    assert run(native, sctp.packet(sctp.pod.at(8080), gateway)) == sctp.packet(sctp.cluster_ip, sctp.pod)


def test_corrupt_sctp_packet_keeps_a_wrong_crc(native: Edge, sctp: Association) -> None:
    serve(native, sctp.local)
    asked = run(native, sctp.packet(sctp.pod, sctp.cluster_ip)[:-1] + b"!")
    assert asked == sctp.packet(sctp.pod, sctp.local)[:-1] + b"!"


def test_sctp_packet_without_room_for_a_crc_is_dropped(native: Edge, sctp: Association) -> None:
    serve(native, sctp.local)
    ip = sctp.ip(sctp.pod.address, sctp.cluster_ip.address)
    setattr(ip, "nh" if sctp.is_ipv6 else "proto", IPPROTO_SCTP)
    assert not run(native, bytes(ip / Raw(bytes(SCTP(sport=40_000, dport=80))[:8])))


def test_sctp_service_policy_matches_the_backend_port(native: Edge, sctp: Association) -> None:
    serve(native, sctp.local)
    empty(native.here.policy)
    native.here.allow(B, EGRESS)
    for port in (80, 8080):
        native.here.allow(A, INGRESS, B.identity, IPPROTO_SCTP, port)
        assert bool(run(native, sctp.packet(sctp.pod, sctp.cluster_ip))) == (port == 8080)


def test_sctp_association_keeps_a_quarantined_backend(native: Edge, sctp: Association) -> None:
    serve(native, sctp.local)
    assert run(native, sctp.packet(sctp.pod, sctp.cluster_ip))
    rows = {sctp.local.address: Backend(1, BackendState.QUARANTINED, node=HERE.node), sctp.remote.address: Backend(1)}
    set_services(native.here.objects, service_view(rows, ports=PORTS))
    native.here.note_change()
    assert run(native, sctp.packet(sctp.pod, sctp.cluster_ip)) == sctp.packet(sctp.pod, sctp.local)


def test_sctp_service_without_backends_answers_port_unreachable(native: Edge, sctp: Association) -> None:
    serve(native)
    packet = sctp.packet(sctp.pod, sctp.cluster_ip)
    error = run(native, packet)[sctp.ip_bytes :]
    assert error[:2] == (b"\x01\x04" if sctp.is_ipv6 else b"\x03\x03")
    assert error[8:].startswith(packet[: sctp.ip_bytes + 8])


def test_sctp_node_port_and_load_balancer_reach_a_local_backend(edge: Edge, sctp: Association) -> None:
    serve(edge, sctp.local)
    for client, frontend in 2 * ((sctp.client, sctp.frontend), (sctp.stranger, sctp.node_port)):
        assert edge.from_world(sctp.packet(client, frontend)) == (POD, sctp.packet(client, sctp.local))
        assert edge.from_pod(sctp.packet(sctp.local, client)) == (ROUTER, sctp.packet(frontend, client, hops=63))


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_external_sctp_is_relayed_to_a_remote_backend(edge: Edge, sctp: Association, way: Way) -> None:
    serve(edge, sctp.remote, forwarding=Forwarding[way.name])
    for _ in range(2):
        assert edge.from_world(sctp.packet(sctp.client, sctp.frontend)) == (PEER, sctp.relayed(way))
        if way is Way.SNAT:
            answer = sctp.packet(sctp.frontend, sctp.client, hops=63)
            assert edge.from_peer(sctp.packet(sctp.remote, sctp.node)) == (ROUTER, answer)


def test_sctp_backend_replies_directly_under_dsr(edge: Edge, sctp: Association) -> None:
    serve(edge, sctp.local, forwarding=Forwarding.DSR)
    relayed = sctp.noted(sctp.packet(sctp.peer.at(sctp.client.port), sctp.local), Way.DSR)
    assert edge.from_peer(relayed) == (POD, sctp.packet(sctp.client, sctp.local))
    answer = sctp.packet(sctp.frontend, sctp.client, hops=63)
    assert edge.from_pod(sctp.packet(sctp.local, sctp.client)) == (ROUTER, answer)


@pytest.mark.parametrize("has_sack", [False, True])
def test_fragmented_sctp_packet_gets_the_crc_of_its_whole_length(edge: Edge, sctp: Association, has_sack: bool) -> None:
    serve(edge, sctp.local)
    data = SCTPChunkData(data=b"x" * 601)
    chunks = SCTPChunkSACK() / data if has_sack else data
    delivered = [got(edge.from_world(each), POD) for each in sctp.cut(sctp.client, sctp.frontend, chunks)]
    assert delivered == sctp.cut(sctp.client, sctp.local, chunks)


def test_sctp_fragment_that_hides_its_length_is_dropped(native: Edge, sctp: Association) -> None:
    serve(native, sctp.local)
    first, *_ = sctp.cut(sctp.client, sctp.frontend, Raw(bytes(600)))
    assert native.from_world(first) is DropReason.FRAGMENT


def test_sctp_crc_stays_zero_for_checksum_offload_where_the_offload_is_unknown(native: Edge, sctp: Association) -> None:
    assert not native.here.variables.get("reads_offload")
    serve(native, sctp.local)
    assert run(native, sctp.packet(sctp.pod, sctp.cluster_ip, chksum=0)) == sctp.packet(sctp.pod, sctp.local, chksum=0)
