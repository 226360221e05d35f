"""Builds IPv4 and IPv6 test packets with valid checksums.

Plain TCP and UDP frames are packed directly, because tests send them by the thousand and scapy
takes a millisecond for each. test_packets.py compares them with scapy's.
"""

import struct
from functools import cache
from ipaddress import IPv6Address, ip_address
from socket import IPPROTO_TCP, IPPROTO_UDP

from scapy.layers.inet import ICMP, IP
from scapy.layers.inet6 import (
    ICMPv6EchoReply,
    ICMPv6EchoRequest,
    ICMPv6ND_NA,
    ICMPv6ND_NS,
    ICMPv6NDOptDstLLAddr,
    ICMPv6NDOptSrcLLAddr,
    IPv6,
)
from scapy.layers.l2 import ARP, Ether
from scapy.packet import Packet, Raw
from scapy.utils import checksum

from laboratory.datapath.rig import A6, GATEWAY, GATEWAY6, A, Pod

PAYLOAD = b"0123456789"
ECHO = 8
QUOTED_BYTES = {4: 28, 6: 48}
"""Bytes that an error quotes: those that RFC 792 demands, and those that are read of IPv6."""


def is_ipv6(pod: Pod) -> bool:
    return ":" in pod.address


def network(source: Pod, destination: Pod, **ip: object) -> Packet:
    """Return an IP header from one pod to another one's address."""
    kind = IPv6 if is_ipv6(source) else IP
    return kind(src=source.address, dst=destination.address, **ip)


def sent(source: Pod, destination: Pod, layer: Packet, payload: bytes = PAYLOAD, **ip: object) -> bytes:
    """Return a frame from one pod to another one's address."""
    frame = Ether(src=source.mac.hex(":"), dst="02:00:00:00:00:99")
    for each in (network(source, destination, **ip), layer.copy(), Raw(payload)):
        frame.add_payload(each)  # the operator / would copy all lower layers each time
    return bytes(frame)


def _pack(source: Pod, destination: Pod, protocol: int, before: bytes, after: bytes) -> bytes:
    """Return a frame, given the transport layer's bytes before and after its checksum."""
    addresses = ip_address(source.address).packed + ip_address(destination.address).packed
    length = len(before) + 2 + len(after)
    total = checksum(addresses + struct.pack("!HH", protocol, length) + before + after)
    if protocol == IPPROTO_UDP:
        total = total or 0xFFFF
    if is_ipv6(source):
        header = struct.pack("!HIHBB", 0x86DD, 6 << 28, length, protocol, 64)
    else:
        header = struct.pack("!HHHHHBB", 0x0800, 0x4500, 20 + length, 1, 0, 64, protocol)
        header += checksum(header[2:] + addresses).to_bytes(2)
    return b"".join((bytes.fromhex("020000000099"), source.mac, header, addresses, before, total.to_bytes(2), after))


def tcp(
    source: Pod, destination: Pod, sport: int = 40000, dport: int = 80, flags: str = "", *, seq: int = 0, ack: int = 0
) -> bytes:
    """Return a segment: by default a SYN, or from a port below 1024 a SYN-ACK."""
    flags = flags or ("SA" if sport < 1024 <= dport else "S")
    bits = sum(1 << "FSRPAUEC".index(each) for each in set(flags))
    header = struct.pack("!HHIIBBH", sport, dport, seq, ack, 5 << 4, bits, 8192)
    return _pack(source, destination, IPPROTO_TCP, header, bytes(2) + PAYLOAD)


def udp(source: Pod, destination: Pod, sport: int = 40000, dport: int = 53) -> bytes:
    return _pack(source, destination, IPPROTO_UDP, struct.pack("!HHH", sport, dport, 8 + len(PAYLOAD)), PAYLOAD)


@cache
def echo(source: Pod, destination: Pod, kind: int = ECHO, identifier: int = 77) -> bytes:
    """Return a ping (``kind`` 8) or its answer (0)."""
    if not is_ipv6(source):
        return sent(source, destination, ICMP(type=kind, id=identifier, seq=1))
    layer = ICMPv6EchoRequest if kind == ECHO else ICMPv6EchoReply
    return sent(source, destination, layer(id=identifier, seq=1))


def arp(target: str = GATEWAY, operation: int = 1, sender: Pod = A) -> bytes:
    """Return a question by default, who has ``target``."""
    mac = sender.mac.hex(":")
    return bytes(
        Ether(src=mac, dst="ff:ff:ff:ff:ff:ff") / ARP(op=operation, hwsrc=mac, psrc=sender.address, pdst=target)
    )


def solicitation(target: str = GATEWAY6, sender: Pod = A6, *, with_mac: bool = True) -> bytes:
    """Return a neighbour solicitation (RFC 4861)."""
    mac = sender.mac.hex(":")
    last = IPv6Address(target).packed[-3:]
    frame = Ether(src=mac, dst=(b"\x33\x33\xff" + last).hex(":"))
    message = IPv6(src=sender.address, dst=target, hlim=255) / ICMPv6ND_NS(tgt=target)
    return bytes(frame / message / ICMPv6NDOptSrcLLAddr(lladdr=mac) if with_mac else frame / message)


def advertisement(sender: Pod = A6) -> bytes:
    """Return a pod's answer to the host's solicitation."""
    mac = sender.mac.hex(":")
    message = IPv6(src=sender.address, dst=GATEWAY6, hlim=255) / ICMPv6ND_NA(tgt=sender.address, R=0)
    return bytes(Ether(src=mac, dst="02:63:69:6c:69:61") / message / ICMPv6NDOptDstLLAddr(lladdr=mac))


def fit(frame: bytes) -> bytes:
    """Return a frame whose IP header gives the length that it has."""
    if frame[12:14] == b"\x86\xdd":
        return frame[:18] + (len(frame) - 54).to_bytes(2, "big") + frame[20:]
    return frame[:16] + (len(frame) - 14).to_bytes(2, "big") + frame[18:]


def error(source: Pod, destination: Pod, about: bytes, kind: int = 3, code: int = 3) -> bytes:
    """Return an ICMP error of ``kind`` (of IPv6 its own number) that quotes a frame."""
    frame = Ether(src=source.mac.hex(":"), dst="02:00:00:00:00:99")
    if not is_ipv6(source):
        quoted = about[14 : 14 + QUOTED_BYTES[4]]
        return bytes(frame / network(source, destination) / ICMP(type=kind, code=code) / Raw(quoted))
    head = bytes((kind, code)) + bytes(6)
    return bytes(frame / network(source, destination, nh=58) / Raw(head + about[14 : 14 + QUOTED_BYTES[6]]))
