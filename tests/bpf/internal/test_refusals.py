"""Tests Service packets that are rejected: without a backend, denied by policy, or spoofed."""

import pytest

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.contracts.services import Algorithm, Backend, Balancing, ServicePort
from laboratory.datapath.packets import PAYLOAD, sent
from laboratory.datapath.rig import EGRESS, INGRESS, mapped
from laboratory.service_maps import service_view, set_services
from tests.bpf.datapath.masquerading import idle
from tests.bpf.internal.scene import BACK_PORT, FRONT_PORT, PORT, Scene, same
from tests.bpf.internal.test_translation import with_options


def reset(scene: Scene, flags: str, **numbers: int) -> bytes:
    ip = {} if scene.is_ipv6 else {"id": 0, "flags": "DF"}
    return sent(scene.vip, scene.client, scene.header(FRONT_PORT, PORT, flags, window=0, **numbers), b"", **ip)


def test_tcp_to_service_without_backend_gets_rst(tcp: Scene) -> None:
    tcp.serve()
    tcp.deny_all()
    frame = tcp.forth(tcp.vip, "S", seq=100)
    assert tcp.send(frame) == frame[6:12] + frame[:6] + reset(tcp, "RA", ack=101 + len(PAYLOAD))[12:]
    assert same(tcp.send(with_options(tcp, tcp.vip, FRONT_PORT)), reset(tcp, "RA", ack=1 + len(PAYLOAD)))
    assert same(tcp.send(tcp.forth(tcp.vip, "A", ack=77)), reset(tcp, "R", seq=77))
    assert not tcp.send(tcp.forth(tcp.vip, "R"))
    told = {(each.reason, each.frontend, each.identity[0]) for each in tcp.node.events()}
    assert told == {(DropReason.NO_BACKEND, mapped(tcp.vip.address), tcp.client.identity)}
    assert not tcp.flows.items()


@pytest.mark.parametrize("size", [0, 1, 500])
def test_udp_to_service_without_backend_gets_port_unreachable(udp: Scene, size: int) -> None:
    udp.serve()
    udp.deny_all()
    frame = udp.forth(udp.vip, payload=b"x" * size)
    wanted = udp.unreachable(udp.vip, udp.client, (frame + bytes(48))[14 : udp.l4 + 48])
    addresses = 22 if udp.is_ipv6 else 26
    assert udp.send(frame)[addresses:] == wanted[addresses:]


def test_service_without_backends_drops_silently_if_configured_to_drop(scene: Scene) -> None:
    scene.serve(rejects=False)
    assert not scene.reach("S")
    scene.serve(scene.local)
    scene.connect(scene.local)


def test_internal_traffic_policy_affects_only_cluster_ip(tcp: Scene) -> None:
    """internalTrafficPolicy affects only the ClusterIP, and source ranges do not apply to pods."""
    balancing = Balancing(internal_local=True, external_local=True, source_ranges=("192.0.2.0/24",))
    set_services(tcp.node.objects, service_view({tcp.remote.address: Backend(1, node="far")}, balancing=balancing))
    assert tcp.reach("S") == tcp.client.address
    assert same(tcp.send(tcp.forth(tcp.other_vip, "S")), tcp.forth(tcp.remote, "S"))


def test_policy_is_evaluated_against_backend_address_and_port(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.deny_all()
    tcp.node.allow(tcp.client, EGRESS, 0, 6, FRONT_PORT)
    tcp.node.allow(tcp.local, INGRESS, tcp.client.identity, 6, BACK_PORT)
    for _ in ("decided", "remembered"):
        assert not tcp.reach("S")
        (event,) = tcp.node.events()
        assert (event.reason, event.port[1], event.frontend_port) == (DropReason.POLICY_DENIED, BACK_PORT, FRONT_PORT)
    tcp.node.allow(tcp.client, EGRESS, tcp.local.identity, 6, BACK_PORT)
    tcp.connect(tcp.local)


def test_service_flow_stops_when_denied_and_resumes_when_allowed(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    scene.deny_all()
    for _ in range(2):
        assert not scene.reach()
        assert not scene.send(scene.back(scene.local), scene.local)
    scene.node.allow(scene.client, EGRESS)
    scene.node.allow(scene.local, INGRESS)
    assert same(scene.send(scene.back(scene.local), scene.local), scene.back(scene.vip))
    assert scene.reach() == scene.local.address


def test_spoofed_or_denied_packet_creates_no_load_balancer_state(scene: Scene) -> None:
    scene.serve(scene.remote, affinity_seconds=60, algorithm=Algorithm.LEAST_LOADED)
    assert not scene.send(scene.forth(scene.vip, "S"), scene.local)
    scene.deny_all()
    assert not scene.reach("S")
    assert [each.reason for each in scene.node.events()] == [DropReason.INVALID_SOURCE, DropReason.POLICY_DENIED]
    with scene.node.objects.map(maps.AFFINITY) as affinity:
        assert (affinity.items(), scene.flows.items(), scene.loads()) == ([], [], [])


def test_service_packet_with_spoofed_client_or_service_ip_is_dropped(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    idle(scene.node, 5)
    before = dict(scene.flows.items())
    for flags in ("A", "S", "R"):
        assert not scene.send(scene.forth(scene.local, flags), scene.local)
        assert not scene.send(scene.forth(scene.vip, flags), scene.local)
        assert not scene.send(scene.back(scene.vip, flags), scene.local)
        assert not scene.send(scene.back(scene.vip, flags), scene.world)
    assert dict(scene.flows.items()) == before


def test_service_cannot_forward_to_vxlan_port(udp: Scene) -> None:
    set_services(udp.node.objects, service_view([udp.host.address], ports=(ServicePort("udp", 17, FRONT_PORT, 8472),)))
    assert not udp.reach()
    assert [each.reason for each in udp.node.events()] == [DropReason.ENCAP_PROHIBITED]
