"""Builds ARP (RFC 826, RFC 5227) and NDP (RFC 4861) frames for announced addresses. No I/O.

Addresses are in ``struct address`` form. Frames start with the Ethernet header.
"""

from collections.abc import Container
from socket import IPPROTO_ICMPV6
from struct import Struct
from typing import Final

from cilia.kernel.reach.attempts import checksum
from services.agent.base.address import parse_packed

ETH_P_ARP, ETH_P_IPV6 = 0x0806, 0x86DD
ETHERNET: Final = Struct("!6s6sH")
ARP: Final = Struct("!6sH6s4s6s4s")
IPV6: Final = Struct("!IHBB16s16s")
DISCOVERY: Final = Struct("!BBHB3x16s")
IPV4_ON_ETHERNET: Final = bytes.fromhex("0001 0800 06 04")
REQUEST, REPLY = 1, 2
SOLICITATION, ADVERTISEMENT = 135, 136
SOLICITED, OVERRIDE = 0x40, 0x20
TARGET_MAC_OPTION: Final = bytes((2, 1))
ON_LINK_HOPS: Final = 255
IPV4_MAPPED: Final = parse_packed("0.0.0.0")[:12]
BROADCAST: Final = b"\xff" * 6
ALL_NODES: Final = (bytes.fromhex("333300000001"), parse_packed("ff02::1"))
SOLICITED_NODES: Final = parse_packed("ff02::1:ff00:0")[:13]


def build_announcement(address: bytes, mac: bytes) -> bytes:
    """Return a gratuitous ARP or an unsolicited neighbour advertisement for an address."""
    if not address.startswith(IPV4_MAPPED):
        return _build_advertisement(address, mac, ALL_NODES, OVERRIDE)
    arp = ARP.pack(IPV4_ON_ETHERNET, REQUEST, mac, address[12:], bytes(6), address[12:])
    return ETHERNET.pack(BROADCAST, mac, ETH_P_ARP) + arp


def reply_to_arp(frame: bytes, held: Container[bytes], mac: bytes) -> bytes | None:
    """Return the reply to an ARP request for an address in ``held``. Gratuitous ARP is ignored."""
    if len(frame) < ETHERNET.size + ARP.size:
        return None
    kind, operation, sender_mac, sender, _, target = ARP.unpack_from(frame, ETHERNET.size)
    if (kind, operation) != (IPV4_ON_ETHERNET, REQUEST) or IPV4_MAPPED + target not in held:
        return None
    if sender == target or _is_multicast(sender_mac):
        return None
    return ETHERNET.pack(sender_mac, mac, ETH_P_ARP) + ARP.pack(kind, REPLY, mac, target, sender_mac, sender)


def reply_to_solicitation(frame: bytes, held: Container[bytes], mac: bytes) -> bytes | None:
    """Return the reply to a valid neighbour solicitation for an address in ``held``.

    See RFC 4861, sections 7.1.1 and 7.2.4.
    """
    if len(frame) < ETHERNET.size + IPV6.size + DISCOVERY.size:
        return None
    _, sender_mac, _ = ETHERNET.unpack_from(frame)
    _, length, protocol, hops, sender, destination = IPV6.unpack_from(frame, ETHERNET.size)
    message = frame[ETHERNET.size + IPV6.size :]
    kind, code, _, _, target = DISCOVERY.unpack_from(message)
    if (protocol, hops, kind, code) != (IPPROTO_ICMPV6, ON_LINK_HOPS, SOLICITATION, 0) or target not in held:
        return None
    if not DISCOVERY.size <= length <= len(message) or length % 8 or _checksum(sender, destination, message[:length]):
        return None
    if target.startswith(IPV4_MAPPED) or _is_multicast(sender_mac):
        return None
    if not any(sender):  # duplicate address detection by another host
        return build_announcement(target, mac)
    return _build_advertisement(target, mac, (sender_mac, sender), SOLICITED | OVERRIDE)


def solicited_group(address: bytes) -> bytes | None:
    """Return the solicited-node multicast group of an address, or None for IPv4."""
    return None if address.startswith(IPV4_MAPPED) else SOLICITED_NODES + address[13:]


def _build_advertisement(address: bytes, mac: bytes, to: tuple[bytes, bytes], flags: int) -> bytes:
    def message(check: int) -> bytes:
        return DISCOVERY.pack(ADVERTISEMENT, 0, check, flags, address) + TARGET_MAC_OPTION + mac

    to_mac, destination = to
    whole = message(_checksum(address, destination, message(0)))
    head = IPV6.pack(6 << 28, len(whole), IPPROTO_ICMPV6, ON_LINK_HOPS, address, destination)
    return ETHERNET.pack(to_mac, mac, ETH_P_IPV6) + head + whole


def _checksum(source: bytes, destination: bytes, message: bytes) -> int:
    return checksum(source + destination + len(message).to_bytes(4) + IPPROTO_ICMPV6.to_bytes(4) + message)


def _is_multicast(mac: bytes) -> bool:
    return bool(mac[0] & 1)
