"""Tests the host firewall with unusual packets: options, fragments, ICMP, and other link layers."""

import pytest
from scapy.layers.inet import ICMP, TCP, UDP, IPOption_LSRR, IPOption_Router_Alert, fragment
from scapy.layers.inet6 import (
    ICMPv6MLReport2,
    ICMPv6ND_RA,
    IPv6ExtHdrDestOpt,
    IPv6ExtHdrFragment,
    IPv6ExtHdrHopByHop,
    IPv6ExtHdrRouting,
)
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from laboratory.datapath.packets import arp, error, is_ipv6, sent, tcp, udp
from laboratory.datapath.rig import EGRESS, INGRESS, TC_ACT_SHOT, TC_ACT_UNSPEC, W6, Pod, W
from tests.bpf.host.machine import CONFIRMED, HOST, HOST6

TO_PORT = {
    "IPv4 option": lambda port: sent(W, HOST, TCP(dport=port), options=[IPOption_Router_Alert()]),
    "IPv6 options": lambda port: sent(W6, HOST6, IPv6ExtHdrHopByHop() / IPv6ExtHdrDestOpt() / TCP(dport=port)),
    "atomic fragment": lambda port: sent(W6, HOST6, IPv6ExtHdrFragment() / TCP(dport=port)),
    "first fragment": lambda port: sent(W6, HOST6, IPv6ExtHdrFragment(m=1) / IPv6ExtHdrDestOpt() / TCP(dport=port)),
    "multicast": lambda port: tcp(W, Pod("224.0.0.1", 0), dport=port),
    "link-local": lambda port: tcp(Pod("fe80::7", 0), Pod("fe80::1", 0), dport=port),
}
REFUSED = {
    "source route": sent(W, HOST, TCP(), options=[IPOption_LSRR(routers=["192.0.2.9"])]),
    "routing header": sent(W6, HOST6, IPv6ExtHdrRouting(addresses=["2001:db8::9"]) / TCP()),
    "ports in the padding": sent(W, HOST, TCP(), flags="MF", len=28),
    "mapped source": tcp(Pod(f"::ffff:{W.address}", 0), HOST6),
    "inner VLAN tag": tcp(W, HOST)[:12] + b"\x81\0\0\0" + tcp(W, HOST)[12:],
}


@pytest.mark.parametrize("kind", TO_PORT)
def test_policy_sees_the_port(machine, kind):
    machine.allow(INGRESS, 6, 80)
    assert [machine.arrives(TO_PORT[kind](port)) for port in (80, 81)] == [True, False]


@pytest.mark.parametrize("kind", REFUSED)
def test_packet_that_hides_its_flow_is_dropped_except_in_audit(machine, kind):
    machine.allow(INGRESS)
    assert not machine.arrives(REFUSED[kind])
    machine.node.realise(CONFIRMED.slot, audit=True)
    assert machine.arrives(REFUSED[kind])


def test_link_control_passes_under_default_deny(machine):
    assert (machine.arrives(arp()), machine.leaves(arp())) == (True, True)
    assert machine.arrives(sent(W6, HOST6, ICMPv6ND_RA()))
    assert machine.leaves(sent(HOST6, Pod("ff02::16", 0), IPv6ExtHdrHopByHop() / ICMPv6MLReport2()))


@pytest.mark.parametrize(("protocol", "port", "layer"), [(112, 0, Raw(b"vrrp")), (1, 5, ICMP(type=5))])
def test_other_protocols_and_icmp_types_need_a_rule(machine, protocol, port, layer):
    frame = sent(W, HOST, layer, proto=protocol)
    assert not machine.arrives(frame)
    machine.allow(INGRESS, protocol, port)
    assert machine.arrives(frame)


def test_only_related_icmp_errors_arrive(machine, ends):
    host, peer = ends
    machine.allow(EGRESS)
    assert machine.leaves(udp(host, peer, 5000, 7))
    errors = [error(peer, host, udp(host, peer, port, 7), 1 if is_ipv6(host) else 3) for port in (5000, 5001)]
    assert [machine.arrives(each) for each in errors] == [True, False]


def test_fragments_arrive_in_any_order_and_leave_only_after_an_allowed_first(machine):
    def parts(source, destination, port):
        return [
            bytes(each) for each in fragment(Ether(sent(source, destination, UDP(dport=port), bytes(100), id=port)), 64)
        ]

    for direction in (INGRESS, EGRESS):
        machine.allow(direction, 17, 80)
    assert [machine.arrives(each) for port in (80, 81) for each in parts(W, HOST, port)[::-1]] == [1, 1, 1, 0]
    assert [machine.leaves(each) for port in (80, 81) for each in parts(HOST, W, port)] == [1, 1, 0, 0]


def test_bridge_port_drops_only_ip_for_link_local_mac_addresses(machine):
    group = bytes.fromhex("0180c200000e")
    frames = group + udp(W, HOST)[6:], group + arp()[6:], udp(W, HOST)
    assert [machine.run("host_port", each).retval for each in frames] == [TC_ACT_SHOT, TC_ACT_UNSPEC, TC_ACT_UNSPEC]
