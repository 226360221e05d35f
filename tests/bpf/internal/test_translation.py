"""Compares each Service address translation, byte by byte, with a frame that scapy built."""

import pytest
from scapy.layers.inet import UDP, IPOption_NOP, fragment
from scapy.layers.inet6 import IPv6ExtHdrDestOpt, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Ether

from cilia.abi.enums import CtRole, EventKind
from laboratory.datapath.packets import sent
from laboratory.datapath.rig import GATEWAY_MAC, OTHER_NODE, OTHER_NODE6, TC_ACT_OK, Pod, empty, mapped
from tests.bpf.internal.scene import BACK_PORT, FRONT_PORT, MTU, PORT, Scene, same


@pytest.mark.parametrize("place", ["local", "world", "host"])
def test_service_connection_is_translated_both_ways_until_close(scene: Scene, place: str) -> None:
    backend = getattr(scene, place)
    scene.serve(backend)
    for ours, theirs in (("S", "SA"), ("A", "A"), ("PA", "PA"), ("FA", "FA")):
        assert same(scene.send(scene.forth(scene.vip, ours)), scene.forth(backend, ours))
        assert same(scene.send(scene.back(backend, theirs), backend), scene.back(scene.vip, theirs))
    (event,) = scene.node.events()
    assert (event.kind, event.destination, event.port) == (
        EventKind.VERDICT,
        mapped(backend.address),
        (PORT, BACK_PORT),
    )
    assert (event.frontend, event.frontend_port) == (mapped(scene.vip.address), FRONT_PORT)


@pytest.mark.parametrize("place", ["local", "remote", "world"])
def test_established_service_packet_needs_only_one_conntrack_entry(scene: Scene, place: str) -> None:
    backend = getattr(scene, place)
    scene.serve(backend)
    assert scene.reach("S") == scene.reach() == backend.address
    scene.flows.delete(scene.entry(CtRole.BACK)[0])
    empty(scene.node.endpoints)
    frame = scene.send(scene.forth(scene.vip))
    assert same(frame, scene.forth(backend))
    assert (frame[:12] == backend.mac + GATEWAY_MAC) == (place == "local")


def test_external_backend_is_masqueraded_and_replies_from_frontend(scene: Scene) -> None:
    scene.serve(scene.world)
    left = scene.node.run("to_uplink", scene.send(scene.forth(scene.vip, "S")), "uplink").packet
    port = scene.source_port(left)
    assert same(left, sent(scene.host, scene.world, scene.header(port, BACK_PORT, "S")))
    answer = sent(scene.world, scene.host, scene.header(BACK_PORT, port, "SA"))
    assert same(scene.node.run("from_uplink", answer, "uplink").packet, scene.back(scene.vip, "SA"))


def test_node_port_is_translated_for_cluster_node_addresses_only(scene: Scene) -> None:
    scene.serve(scene.local)
    for port, node in enumerate((scene.host, Pod(OTHER_NODE6 if scene.is_ipv6 else OTHER_NODE, 0)), PORT):
        asked = scene.send(sent(scene.client, node, scene.header(port, 30080, "S")))
        assert same(asked, scene.forth(scene.local, "S", port))
        answer = scene.send(scene.back(scene.local, "SA", port), scene.local)
        assert same(answer, sent(node, scene.client, scene.header(30080, port, "SA")))
    frame = sent(scene.client, scene.world, scene.header(PORT, 30080, "S"))
    assert scene.send(frame) == frame


def with_options(scene: Scene, to: Pod, port: int) -> bytes:
    if scene.is_ipv6:
        return sent(scene.client, to, IPv6ExtHdrDestOpt() / scene.header(PORT, port, "S"))
    return sent(scene.client, to, scene.header(PORT, port, "S"), options=[IPOption_NOP()] * 20)


def test_dnat_preserves_ip_options_and_extension_headers(scene: Scene) -> None:
    scene.serve(scene.local)
    assert same(scene.send(with_options(scene, scene.vip, FRONT_PORT)), with_options(scene, scene.local, BACK_PORT))


def test_dnat_preserves_whether_udp_checksum_is_zero(udp: Scene) -> None:
    udp.serve(udp.local)
    to_zero = udp.forth(udp.local, payload=bytes(2))[udp.l4 + 6 : udp.l4 + 8]
    for _ in range(2):
        frame = udp.send(sent(udp.client, udp.vip, UDP(sport=PORT, dport=FRONT_PORT, chksum=0)))
        assert same(frame, sent(udp.client, udp.local, UDP(sport=PORT, dport=BACK_PORT, chksum=0)))
        assert udp.send(udp.forth(udp.vip, payload=to_zero))[-4:-2] == b"\xff\xff"


def pieces(scene: Scene, source: Pod, destination: Pod, sport: int, dport: int) -> list[bytes]:
    header = scene.header(sport, dport)
    whole = Ether(sent(source, destination, header, bytes(range(200))))
    if not scene.is_ipv6:
        return [bytes(each) for each in fragment(whole, 80)]
    whole = Ether(sent(source, destination, IPv6ExtHdrFragment(id=7) / header, bytes(range(200))))
    return [bytes(each) for each in fragment6(whole, 150)]


def test_service_fragments_are_translated_both_ways(udp: Scene) -> None:
    udp.serve(udp.local)
    client, vip, backend = udp.client, udp.vip, udp.local
    for sender, frames, wanted in (
        (client, pieces(udp, client, vip, PORT, FRONT_PORT), pieces(udp, client, backend, PORT, BACK_PORT)),
        (backend, pieces(udp, backend, client, BACK_PORT, PORT), pieces(udp, vip, client, FRONT_PORT, PORT)),
    ):
        assert len(frames) == 3
        assert [udp.send(each, sender)[12:] for each in frames] == [each[12:] for each in wanted]


def quote(scene: Scene, frame: bytes) -> bytes:
    """Return the least that an error quotes, without a checksum of UDP."""
    return frame[14 : scene.l4 + 6] + bytes(2)


def test_packet_embedded_in_icmp_error_of_service_flow_is_translated(scene: Scene) -> None:
    """Within the cluster, ICMP errors about a service flow have their quoted packet translated."""
    client, vip, backend = scene.client, scene.vip, scene.world
    scene.serve(backend)
    scene.connect(backend)
    for sender, seen in ((backend, vip), (scene.host, scene.host)):
        got = scene.send(scene.unreachable(sender, client, quote(scene, scene.forth(backend))), sender)
        assert same(got, scene.unreachable(seen, client, quote(scene, scene.forth(vip))))
    for _ in range(2):
        got = scene.send(scene.unreachable(client, vip, quote(scene, scene.back(vip))))
        assert same(got, scene.unreachable(client, backend, quote(scene, scene.back(backend))))
        scene.node.note_change()
    assert not scene.send(scene.unreachable(client, vip, quote(scene, scene.back(vip, port=PORT + 1))))


def test_icmp_too_big_for_service_flow_embeds_service_address(scene: Scene) -> None:
    scene.serve(scene.remote)
    unbroken = {} if scene.is_ipv6 else {"flags": "DF"}
    for flags in ("S", "A", "A"):
        frame = sent(scene.client, scene.vip, scene.header(PORT, FRONT_PORT, flags), bytes(MTU), **unbroken)
        assert scene.send(frame)[scene.l4 + 6 :].startswith(MTU.to_bytes(2, "big") + frame[14:82])


def test_hairpin_flow_uses_gateway_source_and_bypasses_policy(scene: Scene) -> None:
    """Hairpin flows pass a deny-all policy, also with a reused source port and across changes."""
    pod = scene.client
    scene.serve(pod)
    scene.deny_all()
    for ours, theirs in (("S", "SA"), ("A", "A"), ("A", "A"), ("FA", "FA")) * 2:
        frame = scene.send(scene.forth(scene.vip, ours))
        port = scene.source_port(frame)
        assert frame == pod.mac + GATEWAY_MAC + sent(scene.gateway, pod, scene.header(port, BACK_PORT, ours))[12:]
        if ours != "A":
            scene.node.renew(pod.address)
        answer = scene.send(sent(pod, scene.gateway, scene.header(BACK_PORT, port, theirs)))
        assert same(answer, scene.back(scene.vip, theirs))
    assert {(each.source, each.destination) for each in scene.node.events()} == {(mapped(pod.address),) * 2}


def test_hairpin_flow_does_not_allow_pod_to_host_traffic(tcp: Scene) -> None:
    tcp.serve(tcp.client)
    tcp.deny_all()
    port = tcp.source_port(tcp.send(tcp.forth(tcp.vip, "S")))
    assert not tcp.send(sent(tcp.client, tcp.gateway, tcp.header(BACK_PORT, port, "S")))
    assert not tcp.send(sent(tcp.gateway, tcp.client, tcp.header(port, BACK_PORT)), tcp.gateway)
    assert not tcp.send(sent(tcp.client, tcp.gateway, tcp.header(BACK_PORT, port)), tcp.local)


def test_hairpin_reply_without_conntrack_entry_stays_on_node(udp: Scene) -> None:
    """A hairpin reply whose conntrack entry is gone must not leave the node."""
    udp.serve(udp.client)
    port = udp.source_port(udp.send(udp.forth(udp.vip)))
    empty(udp.flows)
    answer = sent(udp.client, udp.gateway, udp.header(BACK_PORT, port))
    assert udp.node.run("from_pod", answer, udp.client.device).retval == TC_ACT_OK
    assert udp.node.events()[-1].identity[1] == udp.host.identity
