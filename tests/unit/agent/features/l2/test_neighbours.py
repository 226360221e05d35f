"""Frames of ARP and neighbour discovery, byte by byte against scapy's."""

from typing import Any

import pytest
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from services.agent.base.address import parse_packed
from services.agent.features.l2.neighbours import (
    build_announcement,
    reply_to_arp,
    reply_to_solicitation,
    solicited_group,
)

OWN, ASKER, ALL = "02:00:00:00:00:01", "02:00:00:00:00:02", "ff:ff:ff:ff:ff:ff"
MAC = bytes.fromhex(OWN.replace(":", ""))
IPV4, IPV6, GROUP = "203.0.113.80", "2001:db8::1234:5678", "ff02::1:ff34:5678"
HELD = [parse_packed(IPV4), parse_packed(IPV6)]


def request(**fields: Any) -> bytes:
    return bytes(Ether(src=ASKER, dst=ALL) / ARP(**{"hwsrc": ASKER, "psrc": "203.0.113.1", "pdst": IPV4} | fields))


def solicitation(head: dict[str, Any], **fields: Any) -> bytes:
    packet = IPv6(**{"src": "fe80::2", "dst": GROUP, "hlim": 255} | head) / ICMPv6ND_NS(**{"tgt": IPV6} | fields)
    return bytes(Ether(src=ASKER, dst="33:33:ff:34:56:78") / packet / ICMPv6NDOptSrcLLAddr(lladdr=ASKER))


def advertisement(mac: str, address: str, *, solicited: int) -> bytes:
    message = ICMPv6ND_NA(tgt=IPV6, R=0, S=solicited, O=1) / ICMPv6NDOptDstLLAddr(lladdr=OWN)
    return bytes(Ether(src=OWN, dst=mac) / IPv6(src=IPV6, dst=address, hlim=255) / message)


@pytest.mark.parametrize("asker", ["203.0.113.1", "0.0.0.0"])
def test_l2_announcer_replies_to_arp_requests_and_probes(asker: str) -> None:
    reply = Ether(src=OWN, dst=ASKER) / ARP(op=2, hwsrc=OWN, psrc=IPV4, hwdst=ASKER, pdst=asker)
    assert reply_to_arp(request(psrc=asker) + bytes(18), HELD, MAC) == bytes(reply)


@pytest.mark.parametrize("to", [GROUP, IPV6])
def test_l2_announcer_replies_to_neighbour_solicitations(to: str) -> None:
    assert reply_to_solicitation(solicitation({"dst": to}), HELD, MAC) == advertisement(ASKER, "fe80::2", solicited=1)


def test_l2_announcements_and_dad_replies_are_sent_to_all_nodes() -> None:
    assert build_announcement(HELD[0], MAC) == bytes(Ether(src=OWN, dst=ALL) / ARP(hwsrc=OWN, psrc=IPV4, pdst=IPV4))
    unsolicited = advertisement("33:33:00:00:00:01", "ff02::1", solicited=0)
    assert (
        build_announcement(HELD[1], MAC) == reply_to_solicitation(solicitation({"src": "::"}), HELD, MAC) == unsolicited
    )


@pytest.mark.parametrize("fields", [{"pdst": "203.0.113.81"}, {"op": 2}, {"psrc": IPV4}, {"hwsrc": ALL}])
def test_l2_announcer_ignores_unrelated_arp(fields: dict[str, Any]) -> None:
    assert reply_to_arp(request(**fields), HELD, MAC) is None


@pytest.mark.parametrize(
    ("head", "fields"),
    [
        ({"hlim": 254}, {}),
        ({"plen": 31}, {}),
        ({"plen": 0}, {}),
        ({"nh": 17}, {}),
        ({}, {"cksum": 1}),
        ({}, {"code": 1}),
        ({}, {"tgt": "2001:db8::1"}),
        ({}, {"tgt": f"::ffff:{IPV4}"}),
    ],
)
def test_l2_announcer_ignores_unrelated_neighbour_solicitations(head: dict[str, Any], fields: dict[str, Any]) -> None:
    assert reply_to_solicitation(solicitation(head, **fields), HELD, MAC) is None


def test_l2_announcer_ignores_truncated_frame() -> None:
    for frame, answer in ((request(), reply_to_arp), (solicitation({}), reply_to_solicitation)):
        assert not any(answer(frame[:length], HELD, MAC) for length in range(len(frame)))


def test_only_ipv6_addresses_have_solicited_node_groups() -> None:
    assert [*map(solicited_group, HELD)] == [None, parse_packed(GROUP)]
