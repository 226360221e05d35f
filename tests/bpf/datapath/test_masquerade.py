"""Tests masquerading: outbound packets get the node's address and a SNAT port, and replies reach
the pod.
"""

import struct
from collections.abc import Iterator
from ipaddress import ip_address

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6EchoRequest, IPv6
from scapy.layers.l2 import GRE, Ether
from scapy.layers.sctp import SCTP
from scapy.packet import Packet, Raw

from cilia.abi.enums import DropReason
from laboratory.datapath.packets import echo, error, sent, tcp, udp
from laboratory.datapath.rig import (
    A6,
    EGRESS,
    GATEWAY_MAC,
    HOST,
    INGRESS,
    NAT_PROGRAMS,
    NODE,
    NODE6,
    OTHER_NODE,
    POD_PROGRAMS,
    REMOTE_NODE,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    TC_ACT_UNSPEC,
    W6,
    A,
    B,
    Node,
    Pod,
    R,
    W,
    node,
    populate,
    prefix_key,
    reset,
)

FAMILIES = [(A, W, NODE), (A6, W6, NODE6)]
IDS = ["IPv4", "IPv6"]
FIRST, LAST = 61000, 61003
NODE_WITH_LABELS = 2 << 24 | 5


@pytest.fixture(scope="module")
def router() -> Iterator[Node]:
    with node(variables={"masquerades": 1}, programs=NAT_PROGRAMS) as made:
        made.set_ports(FIRST, LAST)
        yield made


@pytest.fixture
def here(router: Node) -> Node:
    reset(router)
    populate(router)
    for pod in (A, B):
        router.allow(pod, EGRESS)
    return router


def whole(frame: bytes) -> Packet:
    """Return a frame as scapy reads it, after a check that it would write each checksum as it found
    it.
    """
    read = Ether(frame)
    for layer in (IP, TCP, UDP, ICMP, ICMPv6EchoRequest):
        if layer in read:
            forget_checksum(read[layer])
    assert bytes(read) == frame
    return Ether(frame)


def forget_checksum(layer: Packet) -> None:
    for name in ("chksum", "cksum"):
        if name in layer.fields:
            delattr(layer, name)


def out(here: Node, frame: bytes) -> Packet:
    """Send a pod's frame, first through its own program, then through the uplink's."""
    here.run("from_pod", frame, "lxc1")
    ran = here.run("to_uplink", frame, "uplink")
    assert ran.retval == TC_ACT_UNSPEC
    return whole(ran.packet)


def ends(packet: Packet) -> tuple[str, str]:
    layer = packet[IP] if IP in packet else packet[IPv6]
    return layer.src, layer.dst


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
@pytest.mark.parametrize("make", [tcp, udp], ids=["tcp", "udp"])
def test_outbound_flow_is_masqueraded_and_replies_reach_pod(
    here: Node, pod: Pod, world: Pod, address: str, make: type
) -> None:
    packet = out(here, make(pod, world, 40000, 443))
    kind = TCP if make is tcp else UDP
    port = packet[kind].sport
    assert ends(packet) == (address, world.address)
    assert FIRST <= port <= LAST
    assert packet[kind].dport == 443
    back = here.run("from_uplink", make(world, Pod(address, HOST), 443, port), "uplink")
    answer = whole(back.packet)
    assert back.retval == TC_ACT_REDIRECT
    assert ends(answer) == (world.address, pod.address)
    assert (answer[kind].sport, answer[kind].dport) == (443, 40000)
    assert answer.dst == pod.mac.hex(":")


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
@pytest.mark.parametrize("make", [tcp, udp], ids=["tcp", "udp"])
def test_masquerade_reply_to_deleted_pod_is_dropped_instead_of_routed(here, pod, world, address, make):
    reply = make(world, Pod(address, HOST), 443, out(here, make(pod, world, 40000, 443)).sport)
    assert here.run("from_uplink", reply, "uplink").retval == TC_ACT_REDIRECT
    for key, _ in here.endpoints.items():
        here.endpoints.delete(key)
    here.ipcache.delete(prefix_key(pod.address))
    here.renew(pod.address)
    assert here.run("from_uplink", reply, "uplink").retval == TC_ACT_SHOT
    assert here.events()[-1].reason == DropReason.NO_ENDPOINT


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
def test_masqueraded_ping_replies_are_matched_by_identifier(here: Node, pod: Pod, world: Pod, address: str) -> None:
    packet = out(here, echo(pod, world))
    identifier = packet[ICMP].id if ICMP in packet else packet[ICMPv6EchoRequest].id
    assert ends(packet) == (address, world.address)
    assert FIRST <= identifier <= LAST
    back = here.run("from_uplink", echo(world, Pod(address, HOST), kind=0, identifier=identifier), "uplink")
    expected = echo(world, pod, kind=0)
    assert (back.retval, back.packet[14:]) == (TC_ACT_REDIRECT, expected[14:])


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
def test_each_flow_keeps_its_own_snat_port(here: Node, pod: Pod, world: Pod, address: str) -> None:
    ports = [out(here, tcp(pod, world, port))[TCP].sport for port in (1, 1, 2, 2, 3, 3, 4, 4)]
    assert ports[::2] == ports[1::2]
    assert sorted(ports[::2]) == list(range(FIRST, LAST + 1))


def test_snat_port_exhaustion_drops_flows_only_to_that_destination(here: Node) -> None:
    for port in range(1, LAST - FIRST + 2):
        out(here, tcp(A, W, port))
    here.run("from_pod", tcp(A, W, 99), "lxc1")
    while here.events():
        pass
    assert here.run("to_uplink", tcp(A, W, 99), "uplink").retval == TC_ACT_SHOT
    (event,) = here.events()
    assert event.reason == DropReason.NAT_NO_PORT
    assert len(here.nat.items()) == 2 * (LAST - FIRST + 1)
    assert out(here, tcp(A, W, 99, 81))[TCP].sport >= FIRST


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
def test_snat_port_of_closed_flow_is_reused(here: Node, pod: Pod, world: Pod, address: str) -> None:
    taken = {port: out(here, tcp(pod, world, port))[TCP].sport for port in range(1, LAST - FIRST + 2)}
    here.run("from_pod", tcp(pod, world, 2, flags="RA"), "lxc1")
    assert out(here, tcp(pod, world, 99))[TCP].sport == taken[2]
    assert out(here, tcp(pod, world, 1))[TCP].sport == taken[1]
    back = here.run("from_uplink", tcp(world, Pod(address, HOST), 80, taken[2]), "uplink")
    assert whole(back.packet)[TCP].dport == 99
    assert len(here.nat.items()) == 2 * (LAST - FIRST + 1)


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
def test_snat_port_of_closed_flow_is_reused_last(here: Node, pod: Pod, world: Pod, address: str) -> None:
    ended = out(here, tcp(pod, world, 1))[TCP].sport
    here.run("from_pod", tcp(pod, world, 1, flags="RA"), "lxc1")
    others = {out(here, tcp(pod, world, port))[TCP].sport for port in range(2, LAST - FIRST + 2)}
    assert others == set(range(FIRST, LAST + 1)) - {ended}
    assert out(here, tcp(pod, world, 99))[TCP].sport == ended


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
@pytest.mark.parametrize("make", [tcp, udp, echo], ids=["tcp", "udp", "echo"])
def test_packet_embedded_in_inbound_icmp_error_is_reverse_translated(
    here: Node, pod: Pod, world: Pod, address: str, make: type
) -> None:
    asked = make(pod, world)
    seen = bytes(out(here, asked))
    router = Pod("203.0.113.9" if pod is A else "2001:db8:9::9", 2)
    told = error(router, Pod(address, HOST), seen, kind=3 if pod is A else 2, code=4 if pod is A else 0)
    back = here.run("from_uplink", told, "uplink")
    expected = error(router, pod, asked, kind=3 if pod is A else 2, code=4 if pod is A else 0)
    assert back.retval == TC_ACT_REDIRECT
    assert back.packet[:12] == pod.mac + GATEWAY_MAC
    assert without_inner_checksum(back.packet, pod) == without_inner_checksum(expected, pod)


def without_inner_checksum(frame: bytes, pod: Pod) -> bytes:
    """Return an error from the IP header on, but for the checksum of the quoted ports, and its own
    that covers it.
    """
    data = bytearray(frame[14:])
    inner = 20 + 8 + 20 if pod is A else 40 + 8 + 40
    protocol = frame[14 + 28 + 9] if pod is A else frame[14 + 48 + 6]
    start = inner + {6: 16, 17: 6}.get(protocol, 2)
    data[start : start + 2] = b"\0\0"
    outer = 22 if pod is A else 42
    data[outer : outer + 2] = b"\0\0"
    return bytes(data)


def test_masqueraded_icmp_error_has_valid_checksums(here: Node) -> None:
    seen = bytes(out(here, udp(A, W)))
    back = here.run("from_uplink", error(W, Pod(NODE, HOST), seen), "uplink").packet
    assert internet_sum(back[34:]) == 0xFFFF
    assert internet_sum(back[14:34]) == 0xFFFF
    assert internet_sum(back[42:62]) == 0xFFFF


def internet_sum(data: bytes) -> int:
    total = sum(int.from_bytes(data[at : at + 2].ljust(2, b"\0"), "big") for at in range(0, len(data), 2))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def test_outbound_icmp_error_from_pod_is_masqueraded(here: Node) -> None:
    port = out(here, udp(A, W, 40000, 53))[UDP].sport
    answer = udp(W, A, 53, 40000)
    refusal = here.run("to_uplink", error(A, W, answer), "uplink")
    packet = Ether(refusal.packet)
    assert (packet[IP].src, packet[IP].dst) == (NODE, W.address)
    quoted = IP(refusal.packet[42:])
    assert (quoted.dst, int.from_bytes(bytes(quoted)[22:24], "big")) == (NODE, port)
    assert internet_sum(refusal.packet[34:]) == 0xFFFF


@pytest.mark.parametrize(("pod", "world", "address"), FAMILIES, ids=IDS)
def test_non_masquerade_destinations_see_pod_ip(here: Node, pod: Pod, world: Pod, address: str) -> None:
    bits = ip_address(world.address).max_prefixlen
    here.non_masquerade.update(prefix_key(f"{world.address}/{bits}"), 1)
    frame = tcp(pod, world)
    assert bytes(out(here, frame)) == frame
    assert here.nat.items() == []


@pytest.mark.parametrize("identity", [REMOTE_NODE, NODE_WITH_LABELS], ids=["a node", "a node with labels"])
@pytest.mark.parametrize("is_native", [False, True], ids=["overlay", "native"])
def test_traffic_to_nodes_keeps_pod_ip_only_with_native_routing(identity: int, is_native: bool) -> None:
    with node(
        variables={"masquerades": 1, "is_native": is_native},
        has_overlay=not is_native,
        programs=POD_PROGRAMS | {"to_uplink"},
    ) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.locate(OTHER_NODE, identity)
        source, _ = ends(out(here, tcp(A, Pod(OTHER_NODE, identity))))
    assert source == (A.address if is_native else NODE)


def test_pod_to_pod_and_host_packets_are_not_masqueraded(here: Node) -> None:
    for frame in (tcp(A, R), tcp(Pod(NODE, HOST), W), udp(Pod(NODE, HOST), Pod(OTHER_NODE, 6), 8472, 8472)):
        assert here.run("to_uplink", frame, "uplink").packet == frame
    assert here.nat.items() == []


def test_masquerading_leaves_inbound_host_traffic_unchanged(here: Node) -> None:
    out(here, tcp(A, W, 40000, 80))
    for frame in (tcp(W, Pod(NODE, HOST), 80, 22), tcp(Pod("203.0.113.1", 2), Pod(NODE, HOST), 80, FIRST)):
        ran = here.run("from_uplink", frame, "uplink")
        assert (ran.retval, ran.packet) == (TC_ACT_UNSPEC, frame)


def test_reply_to_direct_connection_to_pod_ip_is_not_masqueraded(here: Node) -> None:
    here.allow(A, INGRESS)
    assert here.run("from_uplink", tcp(W, A, 40000, 80, "S"), "uplink").retval == TC_ACT_REDIRECT
    answer = tcp(A, W, 80, 40000, "SA")
    assert bytes(out(here, answer)) == answer


@pytest.mark.parametrize("source", [B, R], ids=["a pod of this node", "a pod of another node"])
def test_spoofed_pod_address_on_uplink_is_dropped(here: Node, source: Pod) -> None:
    here.allow(A, INGRESS)
    assert here.run("from_uplink", tcp(source, A), "uplink").retval == TC_ACT_SHOT
    assert here.events()[-1].reason == DropReason.INVALID_SOURCE


def test_later_fragments_are_masqueraded_like_first(here: Node) -> None:
    first = sent(A, W, UDP(sport=40000, dport=53), bytes(24), flags="MF", id=5)
    later = sent(A, W, Raw(b"x" * 16), b"", frag=4, id=5, proto=17)
    out(here, first)
    here.run("from_pod", later, "lxc1")
    ran = here.run("to_uplink", later, "uplink")
    assert ran.retval == TC_ACT_UNSPEC
    assert Ether(ran.packet)[IP].src == NODE
    assert ran.packet[34:] == later[34:]
    assert internet_sum(ran.packet[14:34]) == 0xFFFF


def fragments_of_an_answer(source: str, port: int) -> tuple[bytes, bytes]:
    """Return an answer to a port of the node, in two parts."""
    speaker, target = Pod(source, 2), Pod(NODE, HOST)
    first = sent(speaker, target, UDP(sport=53, dport=port, len=48), bytes(24), flags="MF", id=9)
    return first, sent(speaker, target, Raw(bytes(16)), b"", frag=4, id=9, proto=17)


def test_fragmented_reply_to_masqueraded_flow_reaches_pod(here: Node) -> None:
    port = out(here, udp(A, W, 40000, 53))[UDP].sport
    for part in fragments_of_an_answer(W.address, port):
        ran = here.run("from_uplink", part, "uplink")
        assert ran.retval == TC_ACT_REDIRECT
        assert Ether(ran.packet)[IP].dst == A.address
    assert here.fragments() == 1


def test_unsolicited_external_fragment_creates_no_fragment_tracking_entry(here: Node) -> None:
    port = out(here, udp(A, W, 40000, 53))[UDP].sport
    first, later = fragments_of_an_answer("203.0.113.9", port)
    assert here.run("from_uplink", first, "uplink").retval == TC_ACT_UNSPEC
    assert here.run("from_uplink", later, "uplink").retval == TC_ACT_UNSPEC
    assert here.fragments() == 0


def test_fragment_of_blocked_flow_creates_no_fragment_tracking_entry(here: Node) -> None:
    port = out(here, udp(A, W, 40000, 53))[UDP].sport
    here.realise(A.slot, 2, entry_set=1)
    first, _ = fragments_of_an_answer(W.address, port)
    assert here.run("from_uplink", first, "uplink").retval == TC_ACT_SHOT
    assert here.fragments() == 0


NEVER_LEAVE = {
    "a fragment without its first": (
        sent(A, W, Raw(bytes(16)), b"", frag=4, id=6, proto=17),
        DropReason.FRAGMENT_UNKNOWN,
    ),
    "an unknown ICMP": (sent(A, W, ICMP(type=5)), DropReason.UNKNOWN_ICMP_TYPE),
    "a neighbour advertisement": (sent(A6, W6, Raw(b"\x88" + bytes(23)), nh=58), DropReason.UNKNOWN_ICMP_TYPE),
    "half a header": (tcp(A, W)[:40], DropReason.INVALID_PACKET),
    "SCTP": (sent(A, W, SCTP()), DropReason.NAT_PROTOCOL),
    "a protocol without ports": (sent(A6, W6, Raw(bytes(8)), nh=47), DropReason.NAT_PROTOCOL),
}


@pytest.mark.parametrize(("packet", "reason"), NEVER_LEAVE.values(), ids=NEVER_LEAVE)
def test_packet_that_cannot_be_masqueraded_is_dropped(here: Node, packet: bytes, reason: int) -> None:
    assert here.run("to_uplink", packet, "uplink").retval == TC_ACT_SHOT
    (event,) = here.events()
    assert (event.reason, event.endpoint) == (reason, (A.id, 0))


def test_sctp_and_gre_pass_to_non_masquerade_destinations(here: Node) -> None:
    here.non_masquerade.update(prefix_key(f"{W.address}/32"), 1)
    for layer in (SCTP(), GRE()):
        frame = sent(A, W, layer)
        assert bytes(out(here, frame)) == frame


@pytest.mark.parametrize(("question", "answer"), [(8, 0), (13, 14), (42, 43)])
def test_replies_to_every_masqueraded_icmp_request_type_reach_pod(here: Node, question: int, answer: int) -> None:
    asked = sent(A, W, Raw(struct.pack(">BBHHH", question, 0, 0, question, 1)), proto=1)
    here.run("from_pod", asked, "lxc1")
    identifier = here.run("to_uplink", asked, "uplink").packet[38:40]
    assert identifier != asked[38:40]
    answered = struct.pack(">BBH2sH", answer, 0, 0, identifier, 1)
    back = here.run("from_uplink", sent(W, Pod(NODE, HOST), Raw(answered), proto=1), "uplink").packet
    assert (Ether(back)[IP].dst, back[38:40]) == (A.address, asked[38:40])


def test_unparsable_packet_leaves_unchanged_if_masquerading_is_not_needed(here: Node) -> None:
    here.non_masquerade.update(prefix_key(f"{W.address}/32"), 1)
    part = Raw(bytes(16))
    for source in (A, Pod(NODE, HOST)):
        frame = sent(source, W, part, b"", frag=4, id=6, proto=17)
        ran = here.run("to_uplink", frame, "uplink")
        assert (ran.retval, ran.packet) == (TC_ACT_UNSPEC, frame)
    assert here.events() == []
