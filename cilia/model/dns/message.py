"""Reads and writes DNS messages (RFC 1035, and RFC 6891 for EDNS).

A name is kept in wire form, without compression and in its original case. Compare names after
``bytes.lower``, and show them only through :func:`name_text`.
"""

import struct
from collections.abc import Iterable
from enum import IntEnum
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from cilia.model.dns.patterns import LABEL_CHARACTERS

HEADER_BYTES: Final = 12
MAX_NAME_BYTES: Final = 255
MAX_LABEL_BYTES: Final = 63
MIN_UDP_BYTES: Final = 512
EDNS_UDP_BYTES: Final = 1232
ROOT: Final = b"\0"
CLASS_IN: Final = 1

# Bits of the header's flags.
RESPONSE: Final = 0x8000
OPCODE: Final = 0x7800
AUTHORITATIVE: Final = 0x0400
TRUNCATED: Final = 0x0200
RECURSION_DESIRED: Final = 0x0100
RECURSION_AVAILABLE: Final = 0x0080
CHECKING_DISABLED: Final = 0x0010

_DNSSEC_OK: Final = 0x8000
_POINTER_BITS: Final = 0xC0
_MAX_POINTER_TARGET: Final = 0x3FFF
_MAX_POINTERS: Final = 127  # one for each label of the longest name
_HEADER: Final = struct.Struct("!6H")
_QUESTION: Final = struct.Struct("!HH")
_RECORD: Final = struct.Struct("!HHIH")
_SAFE_BYTES: Final = bytes(byte if chr(byte) in LABEL_CHARACTERS else ord("?") for byte in bytes(range(256)).lower())


class RecordType(IntEnum):
    """Common record types. A message may have any other number."""

    A = 1
    NS = 2
    CNAME = 5
    SOA = 6
    PTR = 12
    MX = 15
    TXT = 16
    AAAA = 28
    SRV = 33
    NAPTR = 35
    DNAME = 39
    OPT = 41
    DS = 43
    RRSIG = 46
    NSEC = 47
    DNSKEY = 48
    SVCB = 64
    HTTPS = 65
    IXFR = 251
    AXFR = 252
    ANY = 255
    CAA = 257


class Rcode(IntEnum):
    """Common response codes. Codes above 15 need EDNS."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


_ADDRESS_BYTES: Final[dict[int, int]] = {RecordType.A: 4, RecordType.AAAA: 16}
# Record data that contains names: bytes before the names, number of names, bytes after them.
_NAME_LAYOUTS: Final[dict[int, tuple[int, int, int]]] = {
    RecordType.NS: (0, 1, 0),
    RecordType.CNAME: (0, 1, 0),
    RecordType.SOA: (0, 2, 20),
    RecordType.PTR: (0, 1, 0),
    RecordType.MX: (2, 1, 0),
    RecordType.SRV: (6, 1, 0),
}


class MalformedMessage(ValueError):
    """Bytes are not a valid DNS message with one question."""


class Question(NamedTuple):
    """The question of a message."""

    name: bytes
    type: int
    dns_class: int = CLASS_IN


class Record(NamedTuple):
    """A resource record. Names in the data of NS, CNAME, SOA, PTR, MX and SRV are uncompressed."""

    name: bytes
    type: int
    ttl: int
    data: bytes
    dns_class: int = CLASS_IN

    @property
    def is_address(self) -> bool:
        """True for an A or AAAA record of the Internet class."""
        return self.type in _ADDRESS_BYTES and self.dns_class == CLASS_IN

    @property
    def address(self) -> IPv4Address | IPv6Address | None:
        """The address of an A or AAAA record, or None for any other record."""
        return ip_address(self.data) if self.is_address else None


class Message(NamedTuple):
    """A query or a response. ``is_complete`` is False if :func:`parse_partial` left records out."""

    id: int
    flags: int
    question: Question
    answers: tuple[Record, ...] = ()
    authorities: tuple[Record, ...] = ()
    additionals: tuple[Record, ...] = ()
    is_complete: bool = True

    @property
    def is_response(self) -> bool:
        """True if the QR bit is set."""
        return bool(self.flags & RESPONSE)

    @property
    def edns(self) -> Record | None:
        """The OPT record, if there is one."""
        return next((record for record in self.additionals if record.type == RecordType.OPT), None)

    @property
    def edns_version(self) -> int | None:
        """The sender's EDNS version, or None without EDNS."""
        return edns.ttl >> 16 & 0xFF if (edns := self.edns) else None

    @property
    def udp_bytes(self) -> int:
        """Size of the largest UDP message that the sender accepts."""
        return max(edns.dns_class, MIN_UDP_BYTES) if (edns := self.edns) else MIN_UDP_BYTES

    @property
    def rcode(self) -> int:
        """The response code, including the upper bits that EDNS carries."""
        return self.flags & 0xF | (edns.ttl >> 24 << 4 if (edns := self.edns) else 0)


def name_text(name: bytes) -> str:
    """Return a name as the data plane stores it: in lower case and without the final dot.

    Any byte but a letter, a digit, ``-`` or ``_`` becomes ``?``, so the text is safe to show. The
    root is the empty string.
    """
    labels, offset, safe = [], 0, name.translate(_SAFE_BYTES)
    while length := name[offset]:
        labels.append(safe[offset + 1 : offset + 1 + length])
        offset += 1 + length
    return b".".join(labels).decode()


def encode_name(text: str) -> bytes:
    """Return the wire form of a name. The final dot is optional.

    Raises:
        ValueError: The name is too long or not ASCII, or has an empty or too long label.
    """
    labels = [] if text in ("", ".") else text.removesuffix(".").split(".")
    if not text.isascii() or not all(0 < len(label) <= MAX_LABEL_BYTES for label in labels):
        raise ValueError(f"DNS name {text!r}: each label must have 1 to {MAX_LABEL_BYTES} ASCII characters")
    name = b"".join(bytes([len(label)]) + label.encode() for label in labels) + ROOT
    if len(name) > MAX_NAME_BYTES:
        raise ValueError(f"DNS name {text!r} is longer than {MAX_NAME_BYTES - 2} characters")
    return name


def type_text(number: int) -> str:
    """Return the mnemonic of a record type, or ``TYPE`` and its number as in RFC 3597."""
    try:
        return RecordType(number).name
    except ValueError:
        return f"TYPE{number}"


def parse_head(wire: bytes) -> tuple[int, int, Question]:
    """Return the ID, the flags and the question of a message, without reading its records.

    Raises:
        MalformedMessage: The header or the question is invalid, or there is not exactly one.
    """
    if len(wire) < HEADER_BYTES:
        raise MalformedMessage(f"the DNS message has {len(wire)} bytes, less than a header")
    message_id, flags, questions, *_ = _HEADER.unpack_from(wire)
    if questions != 1:
        raise MalformedMessage(f"the DNS message has {questions} questions instead of one")
    name, offset = _read_name(wire, HEADER_BYTES, {})
    if offset + _QUESTION.size > len(wire):
        raise MalformedMessage("the DNS message ends within its question")
    return message_id, flags, Question(name, *_QUESTION.unpack_from(wire, offset))


def parse(wire: bytes) -> Message:
    """Read a whole message. Record data without addresses or names is not checked.

    Raises:
        MalformedMessage: Any part is invalid or missing, or bytes follow the last record.
    """
    message, error = _read_message(wire)
    if error:
        raise MalformedMessage(error)
    return message


def parse_partial(wire: bytes) -> Message:
    """Read a message up to its first record that is invalid or cut short.

    Raises:
        MalformedMessage: The header or the question is invalid.
    """
    return _read_message(wire)[0]


def build(message: Message) -> bytes:
    """Return the wire form of a message. A repeated owner name is compressed."""
    question, sections = message.question, (message.answers, message.authorities, message.additionals)
    wire = bytearray(_HEADER.pack(message.id, message.flags, 1, *map(len, sections)))
    wire += question.name + _QUESTION.pack(question.type, question.dns_class)
    offsets = {question.name: HEADER_BYTES}
    for section in sections:
        for record in section:
            offset = offsets.setdefault(record.name, len(wire))
            can_point = offset < len(wire) and offset <= _MAX_POINTER_TARGET and record.name != ROOT
            wire += (_POINTER_BITS << 8 | offset).to_bytes(2) if can_point else record.name
            wire += _RECORD.pack(record.type, record.dns_class, record.ttl, len(record.data)) + record.data
    return bytes(wire)


def make_response(
    query: Message,
    rcode: int = Rcode.NOERROR,
    *,
    flags: int = RECURSION_AVAILABLE,
    answers: Iterable[Record] = (),
    authorities: Iterable[Record] = (),
    additionals: Iterable[Record] = (),
) -> Message:
    """Return a response with the query's ID and question, and with EDNS if the query has it."""
    flags |= RESPONSE | query.flags & (OPCODE | RECURSION_DESIRED | CHECKING_DISABLED) | rcode & 0xF
    if edns := query.edns:
        options = Record(ROOT, RecordType.OPT, rcode >> 4 << 24 | edns.ttl & _DNSSEC_OK, b"", EDNS_UDP_BYTES)
        additionals = (*additionals, options)
    return Message(query.id, flags, query.question, tuple(answers), tuple(authorities), tuple(additionals))


def _read_message(wire: bytes) -> tuple[Message, str]:
    """Return the readable part of a message, and the reason why the rest is not readable."""
    message_id, flags, question = parse_head(wire)
    offset = HEADER_BYTES + len(question.name) + _QUESTION.size
    known = {HEADER_BYTES: question.name}
    sections: tuple[list[Record], ...] = ([], [], [])
    has_edns = False
    try:
        for section, count in zip(sections, _HEADER.unpack_from(wire)[3:], strict=True):
            for _ in range(count):
                record, offset = _read_record(wire, offset, known)
                if record.type == RecordType.OPT:
                    if has_edns or section is not sections[2] or record.name != ROOT:
                        raise MalformedMessage("an EDNS OPT record is repeated, misplaced or has a name")
                    has_edns = True
                section.append(record)
        error = f"{len(wire) - offset} bytes follow the last record" if offset < len(wire) else ""
    except MalformedMessage as malformed:
        error = str(malformed)
    answers, authorities, additionals = map(tuple, sections)
    return Message(message_id, flags, question, answers, authorities, additionals, not error), error


def _read_record(wire: bytes, offset: int, known: dict[int, bytes]) -> tuple[Record, int]:
    name, offset = _read_name(wire, offset, known)
    start = offset + _RECORD.size
    if start > len(wire):
        raise MalformedMessage("the DNS message ends within a record")
    kind, dns_class, ttl, length = _RECORD.unpack_from(wire, offset)
    end = start + length
    if end > len(wire):
        raise MalformedMessage("the DNS message ends within a record")
    data, expected = wire[start:end], length
    if dns_class == CLASS_IN and kind in _NAME_LAYOUTS:
        before, names, after = _NAME_LAYOUTS[kind]
        data, offset = data[:before], start + before
        for _ in range(names):
            target, offset = _read_name(wire, offset, known)
            data += target
        data, expected = data + wire[offset:end], offset + after - start
    elif dns_class == CLASS_IN:
        expected = _ADDRESS_BYTES.get(kind, length)
    if length != expected:
        raise MalformedMessage(
            f"a DNS record of type {type_text(kind)} has {length} bytes of data instead of {expected}"
        )
    return Record(name, kind, ttl, data, dns_class), end


def _read_name(wire: bytes, start: int, known: dict[int, bytes], pointers: int = 0) -> tuple[bytes, int]:
    """Return the name at ``start`` and the offset after it.

    A pointer must lead backwards, so it cannot loop. ``known`` keeps the names at the targets of
    pointers, so that many records with one long name are cheap.
    """
    offset = start
    try:
        while 0 < (length := wire[offset]) <= MAX_LABEL_BYTES:
            offset += 1 + length
        target = (length & MAX_LABEL_BYTES) << 8 | wire[offset + 1] if length else 0
    except IndexError:
        raise MalformedMessage("the DNS message ends within a name") from None
    if not length:
        name, end = wire[start : offset + 1], offset + 1
    elif length < _POINTER_BITS or not HEADER_BYTES <= target < start or pointers == _MAX_POINTERS:
        raise MalformedMessage(f"the DNS name at offset {start} has an invalid label or compression pointer")
    else:
        if target not in known:
            known[target], end = _read_name(wire, target, known, pointers + 1)
            if end > start:
                raise MalformedMessage(f"the DNS name at offset {start} overlaps the target of its compression pointer")
        name, end = wire[start:offset] + known[target], offset + 2
    if len(name) > MAX_NAME_BYTES:
        raise MalformedMessage(f"the DNS name at offset {start} has more than {MAX_NAME_BYTES} bytes")
    return name, end
