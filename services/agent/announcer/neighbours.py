"""Builds ARP (RFC 826, RFC 5227) and NDP (RFC 4861) frames for announced addresses. No I/O.

Addresses are in ``struct address`` form. Frames start with the Ethernet header.
"""

from collections.abc import Container
from socket import IPPROTO_ICMPV6
from struct import Struct
from typing import Final

from cilia.reach.attempts import checksum
from services.agent.address import parse_packed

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
MAPPED: Final = parse_packed("0.0.0.0")[:12]
BROADCAST: Final = b"\xff" * 6
ALL_NODES: Final = (bytes.fromhex("333300000001"), parse_packed("ff02::1"))
SOLICITED_NODES: Final = parse_packed("ff02::1:ff00:0")[:13]


def announcement(address: bytes, mac: bytes) -> bytes:
    """Return the frame that tells all neighbours where an address is."""
    if not address.startswith(MAPPED):
        return _advertisement(address, mac, ALL_NODES, OVERRIDE)
    arp = ARP.pack(IPV4_ON_ETHERNET, REQUEST, mac, address[12:], bytes(6), address[12:])
    return ETHERNET.pack(BROADCAST, mac, ETH_P_ARP) + arp


def answer_arp(frame: bytes, held: Container[bytes], mac: bytes) -> bytes | None:
    """Return the reply to a request for a held address; another's announcement is no request."""
    if len(frame) < ETHERNET.size + ARP.size:
        return None
    kind, operation, asker_mac, asker, _, target = ARP.unpack_from(frame, ETHERNET.size)
    if (kind, operation) != (IPV4_ON_ETHERNET, REQUEST) or MAPPED + target not in held:
        return None
    if asker == target or _is_group(asker_mac):
        return None
    return ETHERNET.pack(asker_mac, mac, ETH_P_ARP) + ARP.pack(kind, REPLY, mac, target, asker_mac, asker)


def answer_solicitation(frame: bytes, held: Container[bytes], mac: bytes) -> bytes | None:
    """Return the advertisement for a valid solicitation of a held address (7.1.1, 7.2.4)."""
    if len(frame) < ETHERNET.size + IPV6.size + DISCOVERY.size:
        return None
    _, asker_mac, _ = ETHERNET.unpack_from(frame)
    _, length, protocol, hops, asker, destination = IPV6.unpack_from(frame, ETHERNET.size)
    message = frame[ETHERNET.size + IPV6.size :]
    kind, code, _, _, target = DISCOVERY.unpack_from(message)
    if (protocol, hops, kind, code) != (IPPROTO_ICMPV6, ON_LINK_HOPS, SOLICITATION, 0) or target not in held:
        return None
    if not DISCOVERY.size <= length <= len(message) or length % 8 or _checksum(asker, destination, message[:length]):
        return None
    if target.startswith(MAPPED) or _is_group(asker_mac):
        return None
    if not any(asker):  # somebody is about to take the address
        return announcement(target, mac)
    return _advertisement(target, mac, (asker_mac, asker), SOLICITED | OVERRIDE)


def solicited_group(address: bytes) -> bytes | None:
    """Return the multicast group in which neighbours ask for an address; None: it is of IPv4."""
    return None if address.startswith(MAPPED) else SOLICITED_NODES + address[13:]


def _advertisement(address: bytes, mac: bytes, to: tuple[bytes, bytes], flags: int) -> bytes:
    def message(check: int) -> bytes:
        return DISCOVERY.pack(ADVERTISEMENT, 0, check, flags, address) + TARGET_MAC_OPTION + mac

    to_mac, destination = to
    whole = message(_checksum(address, destination, message(0)))
    head = IPV6.pack(6 << 28, len(whole), IPPROTO_ICMPV6, ON_LINK_HOPS, address, destination)
    return ETHERNET.pack(to_mac, mac, ETH_P_IPV6) + head + whole


def _checksum(source: bytes, destination: bytes, message: bytes) -> int:
    return checksum(source + destination + len(message).to_bytes(4) + IPPROTO_ICMPV6.to_bytes(4) + message)


def _is_group(mac: bytes) -> bool:
    return bool(mac[0] & 1)
