"""Reference packet rewriting for the fuzzer: address translation and rejection replies.

Checksums are updated incrementally, modulo 65535 (RFC 1071), so a wrong checksum stays wrong by the
same amount.
"""

import struct
from ipaddress import IPv6Address

from cilia.abi.enums import Hook
from tests.bpf.fuzz import parsing
from tests.bpf.fuzz.model import ACK, FIN, RST, SYN, WRAP, L4Address
from tests.bpf.fuzz.parsing import ETHERNET_BYTES, ICMP, ICMP6, TCP, UDP, Header

ONES = 0xFFFF


def raw(address: int) -> bytes:
    """Return an address as packets have it."""
    return (IPv6Address(address).ipv4_mapped or IPv6Address(address)).packed


class Draft(bytearray):
    """A frame that is being rewritten."""

    def put(self, at: int, value: bytes) -> int:
        """Write bytes; return what they add to a sum."""
        former, self[at : at + len(value)] = self[at : at + len(value)], value
        return int.from_bytes(value, "big") - int.from_bytes(former, "big")

    def mend(self, at: int, added: int, *, is_udp: bool = False) -> int:
        """Keep a checksum right, as :meth:`put` writes."""
        former = int.from_bytes(self[at : at + 2], "big")
        mended = (former - added) % ONES
        return self.put(at, (former and (mended or ONES) if is_udp else mended).to_bytes(2, "big"))

    def address(self, ip: int, source: bytes, destination: bytes) -> tuple[int, int]:
        """Write an IP header's addresses; return what they add, and what the header does."""
        added = self.put(ip + (12 if len(source) == 4 else 8), source + destination)
        return added, added + self.mend(ip + 10, added) if len(source) == 4 else added


def translated(frame: bytes, source: L4Address, destination: L4Address) -> bytes:
    """Return a frame between other ends."""
    header, draft = parsing.read(frame, Hook.TO_POD), Draft(frame)
    sender, receiver = raw(source[0]), raw(destination[0])
    if not header.is_error:
        added, _ = draft.address(ETHERNET_BYTES, sender, receiver)
        if not header.start:
            added += draft.put(header.at, struct.pack(">HH", source[1], destination[1]))
            draft.mend(header.at + (6 if header.protocol == UDP else 16), added, is_udp=header.protocol == UDP)
        return bytes(draft)
    error = (parsing.read_ipv4 if len(sender) == 4 else parsing.read_ipv6)(frame[ETHERNET_BYTES:], ETHERNET_BYTES)
    pseudo, _ = draft.address(ETHERNET_BYTES, sender if error.source == header.source else raw(error.source), receiver)
    _, added = draft.address(error.at + 8, receiver, sender)
    if not header.start:
        added += draft.put(header.at, struct.pack(">HH", destination[1], source[1]))
    draft.mend(error.at + 2, added + (pseudo if error.protocol == ICMP6 else 0))
    return bytes(draft)


def refusal(frame: bytes, header: Header) -> bytes | None:
    """Return what a closed port answers, if anything."""
    if header.is_error or header.start or header.tcp_flags & RST or frame[0] & 1:
        return None
    ends = raw(header.destination) + raw(header.source)
    if header.protocol == TCP:
        protocol, body = TCP, Draft(reset(frame, header))
    else:
        protocol, kind, size = (ICMP, b"\3\3", 68) if len(ends) == 8 else (ICMP6, b"\1\4", 88)
        body = Draft(kind + bytes(6) + frame[ETHERNET_BYTES:].ljust(size, b"\0")[:size])
    pseudo = 0 if protocol == ICMP else int.from_bytes(ends, "big") + protocol + len(body)
    body.mend(16 if protocol == TCP else 2, pseudo + int.from_bytes(body, "big"))
    if len(ends) == 8:
        ip = Draft(struct.pack(">BxH2xHBB2x", 0x45, 20 + len(body), 0x4000 * (protocol == TCP), 64, protocol) + ends)
        ip.mend(10, int.from_bytes(ip, "big"))
    else:
        ip = Draft(struct.pack(">IHBB", 6 << 28, len(body), protocol, 64) + ends)
    return frame[6:12] + frame[:6] + frame[12:14] + ip + body


def reset(frame: bytes, header: Header) -> bytes:
    """Return the header that answers a segment (RFC 9293, 3.10.7.1), without its checksum."""
    end = 14 + parsing.number(frame, 16, 2) if frame[14] >> 4 == 4 else 54 + parsing.number(frame, 18, 2)
    length = end - header.at - 4 * (frame[header.at + 12] >> 4) + (header.tcp_flags & (SYN | FIN)).bit_count()
    has_ack = header.tcp_flags & ACK
    numbers = (header.acknowledged, 0) if has_ack else (0, (header.sequence + length) % WRAP)
    return struct.pack(">HHIIBB6x", header.destination_port, header.source_port, *numbers, 0x50, RST | ACK ^ has_ack)
