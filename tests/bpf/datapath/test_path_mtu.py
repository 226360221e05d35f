"""Tests that a packet too big for the tunnel causes an ICMP error with the correct MTU."""

from collections.abc import Iterator

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6PacketTooBig, IPv6
from scapy.layers.l2 import Ether

from cilia.abi.enums import DropReason
from cilia.kernel.datapath.features import reads_kernel_context
from laboratory.datapath.packets import sent
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    GATEWAY,
    GATEWAY6,
    GATEWAY_MAC,
    INGRESS,
    POD_PROGRAMS,
    R6,
    TC_ACT_REDIRECT,
    A,
    B,
    Node,
    Pod,
    R,
    node,
    populate,
    reset,
)

MTU = 1400
IPV4_HEADERS, IPV6_HEADERS = 28, 48


@pytest.fixture(scope="module")
def narrow() -> Iterator[Node]:
    with node(variables={"overlay_mtu": MTU}, programs=POD_PROGRAMS) as made:
        yield made


@pytest.fixture
def here(narrow: Node) -> Node:
    reset(narrow)
    populate(narrow)
    narrow.allow(A, EGRESS)
    narrow.allow(B, INGRESS)
    return narrow


def datagram(source: Pod, destination: Pod, size: int, **ip: object) -> bytes:
    """Return a frame whose IP packet has so many bytes."""
    headers = IPV6_HEADERS if ":" in source.address else IPV4_HEADERS
    if headers == IPV4_HEADERS:
        ip.setdefault("flags", "DF")
    return sent(source, destination, UDP(sport=40000, dport=53), b"x" * (size - headers), **ip)


@pytest.mark.parametrize(("source", "target"), [(A, R), (A6, R6)], ids=["IPv4", "IPv6"])
@pytest.mark.parametrize("is_known", [False, True], ids=["first", "next"])
def test_packet_of_exactly_tunnel_mtu_passes(here: Node, source: Pod, target: Pod, is_known: bool) -> None:
    frame = datagram(source, target, MTU)
    if is_known:
        here.run("from_pod", frame, "lxc1")
    ran = here.run("from_pod", frame, "lxc1")
    assert (ran.retval, ran.packet) == (TC_ACT_REDIRECT, frame)


@pytest.mark.parametrize("is_known", [False, True], ids=["first", "next"])
def test_oversized_ipv4_packet_gets_icmp_fragmentation_needed(here: Node, is_known: bool) -> None:
    if is_known:
        here.run("from_pod", datagram(A, R, 100), "lxc1")
        here.events()
    frame = datagram(A, R, MTU + 1)
    ran = here.run("from_pod", frame, "lxc1")
    answer = Ether(ran.packet)
    assert ran.retval == TC_ACT_REDIRECT
    assert (answer.dst, answer.src) == (A.mac.hex(":"), GATEWAY_MAC.hex(":"))
    assert (answer[IP].src, answer[IP].dst) == (GATEWAY, A.address)
    assert (answer[ICMP].type, answer[ICMP].code, answer[ICMP].nexthopmtu) == (3, 4, MTU)
    assert ran.packet[42:] == frame[14 : 14 + 68]
    fresh = Ether(ran.packet)
    del fresh[IP].chksum, fresh[ICMP].chksum
    assert bytes(fresh) == ran.packet
    assert here.events()[-1].reason == DropReason.TOO_BIG


@pytest.mark.parametrize("is_known", [False, True], ids=["first", "next"])
def test_oversized_ipv6_packet_gets_icmp_packet_too_big(here: Node, is_known: bool) -> None:
    if is_known:
        here.run("from_pod", datagram(A6, R6, 100), "lxc1")
        here.events()
    frame = datagram(A6, R6, MTU + 1)
    ran = here.run("from_pod", frame, "lxc1")
    answer = Ether(ran.packet)
    assert ran.retval == TC_ACT_REDIRECT
    assert (answer.dst, answer.src) == (A.mac.hex(":"), GATEWAY_MAC.hex(":"))
    assert (answer[IPv6].src, answer[IPv6].dst) == (GATEWAY6, A6.address)
    assert answer[ICMPv6PacketTooBig].mtu == MTU
    assert ran.packet[62:] == frame[14 : 14 + 88]
    fresh = Ether(ran.packet)
    del fresh[ICMPv6PacketTooBig].cksum
    assert bytes(fresh) == ran.packet
    assert here.events()[-1].reason == DropReason.TOO_BIG


def test_oversized_ipv4_packet_without_df_enters_tunnel(here: Node) -> None:
    frame = datagram(A, R, MTU + 100, flags=0)
    ran = here.run("from_pod", frame, "lxc1")
    assert (ran.retval, ran.packet) == (TC_ACT_REDIRECT, frame)


@pytest.mark.parametrize(("source", "target"), [(A, B), (A6, B6)], ids=["IPv4", "IPv6"])
def test_tunnel_mtu_does_not_limit_same_node_traffic(here: Node, source: Pod, target: Pod) -> None:
    frame = datagram(source, target, MTU + 1)
    ran = here.run("from_pod", frame, "lxc1")
    assert (ran.retval, ran.packet[12:]) == (TC_ACT_REDIRECT, frame[12:])


def test_gso_packet_is_checked_against_mtu_by_segment_size(here: Node) -> None:
    frame = sent(A, R, TCP(sport=40000, dport=80), b"x" * 3000, flags="DF")
    ran = here.run("from_pod", frame, "lxc1", gso_size=MTU - 40)
    assert (ran.retval, ran.packet) == (TC_ACT_REDIRECT, frame)
    ran = here.run("from_pod", frame, "lxc1", gso_size=MTU - 39)
    assert Ether(ran.packet)[ICMP].nexthopmtu == MTU


@pytest.mark.parametrize(("source", "target"), [(A, R), (A6, R6)], ids=["IPv4", "IPv6"])
@pytest.mark.parametrize("l4", [TCP(flags="A", options=[("Timestamp", (1, 2))]), UDP()], ids=["TCP", "UDP"])
def test_segments_of_established_flow_must_fit(here: Node, source: Pod, target: Pod, l4: TCP | UDP) -> None:
    here.allow(A, INGRESS)
    here.run("from_pod", sent(source, target, l4), "lxc1")
    frame = sent(source, target, l4, bytes(3000), flags="DF") if source is A else sent(source, target, l4, bytes(3000))
    largest = MTU - (len(frame) - 14 - 3000)
    ran = here.run("from_pod", frame, "lxc1", gso_size=largest)
    assert (ran.retval, ran.packet) == (TC_ACT_REDIRECT, frame)
    here.run("from_pod", frame, "lxc1", gso_size=largest + 1)
    assert here.events()[-1].reason == DropReason.TOO_BIG


@pytest.mark.skipif(not reads_kernel_context(), reason="needs Linux 6.2")
def test_established_flow_needs_a_segmentation_type_to_enter_tunnel() -> None:
    with node(variables={"overlay_mtu": MTU, "reads_offload": 1}, programs=POD_PROGRAMS) as here:
        populate(here)
        here.allow(A, EGRESS)
        assert here.run("from_pod", datagram(A, R, 100), "lxc1", repeat=2).retval == TC_ACT_REDIRECT
        here.run("from_pod", datagram(A, R, 3000), "lxc1", gso_size=1000)  # a test run sets no type
        assert here.events()[-1].reason == DropReason.INVALID_OFFLOAD
