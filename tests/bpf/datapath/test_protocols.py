"""Tests policy for protocols other than TCP and UDP, matched by protocol number, port or type."""

import struct

import pytest
from scapy.layers.inet import ICMP
from scapy.layers.sctp import SCTP
from scapy.packet import Raw

from cilia.abi.enums import DropReason
from cilia.contracts.protocols import EXTENSIONS, ICMP_ANSWERS, PORTLESS, IpProtocol
from laboratory.datapath.packets import is_ipv6, sent, tcp, udp
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    HOST,
    INGRESS,
    NODE,
    NODE6,
    OTHER_NODE,
    REMOTE_NODE,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    A,
    B,
    Node,
    Pod,
)

FAMILIES = [(A, B), (A6, B6)]
IDS = ["IPv4", "IPv6"]
WRAPPING = (IpProtocol.IPIP, IpProtocol.IPV6, IpProtocol.GRE)


def raw(source: Pod, destination: Pod, protocol: int, payload: bytes = bytes(16)) -> bytes:
    """Return a frame of a protocol of which nothing else is known."""
    number = {"nh" if is_ipv6(source) else "proto": protocol}
    return sent(source, destination, Raw(payload), b"", **number)


def message(source: Pod, destination: Pod, kind: int, identifier: int) -> bytes:
    """Return a message of ICMP of any type."""
    protocol = IpProtocol.ICMPV6 if is_ipv6(source) else IpProtocol.ICMP
    return raw(source, destination, protocol, struct.pack(">BBHHH", kind, 0, 0, identifier, 1) + bytes(32))


def send(here: Node, frame: bytes, device: str = "lxc1") -> int:
    """Send a pod's frame; returns why it was dropped, 0 if it was not."""
    ran = here.run("from_pod", frame, device)
    reasons = [event.reason for event in here.events()]
    assert (ran.retval == TC_ACT_SHOT) == any(reasons)
    return next(iter(reasons), 0)


@pytest.mark.parametrize(("source", "destination"), FAMILIES, ids=IDS)
def test_policy_matches_any_ip_protocol_by_number(here: Node, source: Pod, destination: Pod) -> None:
    here.allow(B, INGRESS)
    for number in (*PORTLESS.values(), 59, 135, 253):
        assert send(here, raw(source, destination, number)) == DropReason.POLICY_DENIED
        here.allow(A, EGRESS, protocol=number)
        assert send(here, raw(source, destination, number)) == 0
        assert send(here, raw(destination, source, number), "lxc2") == 0, "an answer needs no rule"
    assert send(here, tcp(source, destination)) == DropReason.POLICY_DENIED


@pytest.mark.parametrize(("source", "destination"), FAMILIES, ids=IDS)
def test_protocol_invalid_for_address_family_is_always_dropped(here: Node, source: Pod, destination: Pod) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    other = IpProtocol.ICMP if is_ipv6(source) else IpProtocol.ICMPV6
    assert send(here, raw(source, destination, other)) == DropReason.UNKNOWN_L4
    if not is_ipv6(source):
        assert {send(here, raw(source, destination, each)) for each in EXTENSIONS} == {DropReason.UNKNOWN_L4}


@pytest.mark.parametrize(("source", "destination"), FAMILIES, ids=IDS)
def test_policy_matches_sctp_by_port(here: Node, source: Pod, destination: Pod) -> None:
    here.allow(B, INGRESS)
    here.allow(A, EGRESS, protocol=IpProtocol.SCTP, port=3868)
    there, back = SCTP(sport=40000, dport=3868), SCTP(sport=3868, dport=40000)
    assert send(here, sent(source, destination, there)) == 0
    assert send(here, sent(destination, source, back), "lxc2") == 0
    assert send(here, sent(source, destination, SCTP(sport=40000, dport=3869))) == DropReason.POLICY_DENIED
    assert send(here, udp(source, destination, 40000, 3868)) == DropReason.POLICY_DENIED


@pytest.mark.parametrize(("source", "destination"), FAMILIES, ids=IDS)
def test_only_icmp_requests_create_conntrack_entries(here: Node, source: Pod, destination: Pod) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    answers = ICMP_ANSWERS[IpProtocol.ICMPV6 if is_ipv6(source) else IpProtocol.ICMP]
    passed = {
        kind
        for kind in range(256)
        if here.run("from_pod", message(source, destination, kind, kind), "lxc1").retval == TC_ACT_REDIRECT
    }
    assert passed - {135} == set(answers.values()), "135 asks for the gateway, which answers itself"


@pytest.mark.parametrize("identifier", [0, 8, 13, 77, 0xFFFF])
@pytest.mark.parametrize(("source", "destination"), FAMILIES, ids=IDS)
def test_each_icmp_request_type_gets_own_conntrack_entry_matching_its_reply(
    here: Node, source: Pod, destination: Pod, identifier: int
) -> None:
    protocol = IpProtocol.ICMPV6 if is_ipv6(source) else IpProtocol.ICMP
    (echo_reply, echo), (other_reply, other), *_ = ICMP_ANSWERS[protocol].items()
    here.allow(B, INGRESS)
    here.allow(A, EGRESS, protocol=protocol, port=echo)
    assert send(here, message(destination, source, echo_reply, identifier), "lxc2") == DropReason.CT_INVALID
    assert send(here, message(source, destination, echo, identifier)) == 0
    assert send(here, message(source, destination, other, identifier)) == DropReason.POLICY_DENIED
    assert send(here, message(destination, source, other_reply, identifier), "lxc2") == DropReason.CT_INVALID
    assert send(here, message(destination, source, echo_reply, identifier), "lxc2") == 0
    assert send(here, message(destination, source, echo, identifier), "lxc2") == DropReason.POLICY_DENIED


@pytest.mark.parametrize("node", [Pod(NODE, HOST), Pod(OTHER_NODE, REMOTE_NODE)], ids=["its own", "another"])
def test_encapsulated_packet_from_pod_to_node_is_dropped(here: Node, node: Pod) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    here.locate(f"{OTHER_NODE}/32", REMOTE_NODE)
    for protocol in WRAPPING:
        assert send(here, raw(A, node, protocol)) == DropReason.ENCAP_PROHIBITED
        assert send(here, raw(A, B, protocol)) == 0, "pods may have tunnels of their own"
    assert send(here, raw(A, node, IpProtocol.ESP)) == 0


def test_ipv6_in_ipv6_from_pod_to_node_is_dropped(here: Node) -> None:
    here.allow(A, EGRESS)
    assert send(here, raw(A6, Pod(NODE6, HOST), IpProtocol.IPV6)) == DropReason.ENCAP_PROHIBITED


def test_icmp_timestamp_request_and_reply_pass(here: Node) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    assert send(here, sent(A, B, ICMP(type="timestamp-request", id=7))) == 0
    assert send(here, sent(B, A, ICMP(type="timestamp-reply", id=7)), "lxc2") == 0
