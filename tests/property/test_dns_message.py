"""The DNS parser and builder, compared with dnspython."""

import random

import dns.message
import dns.name
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.model.dns import message as codec
from cilia.model.dns.message import MalformedMessage, Rcode, RecordType

DATA = {
    "A": "192.0.2.1",
    "AAAA": "2001:db8::1",
    "CNAME": "{}",
    "PTR": "{}",
    "NS": "{}",
    "MX": "1 {}",
    "SRV": "1 2 3 {}",
    "SOA": "{0} {0} 1 2 3 4 5",
    "TYPE999": r"\# 2 c00c",
}
labels = st.sampled_from([b"a", b"Example", b"test"]) | st.binary(min_size=1, max_size=63)
names = st.lists(labels, max_size=3).map(lambda parts: dns.name.Name([*parts, b""]))
records = st.lists(st.tuples(st.integers(1, 3), names, st.sampled_from(list(DATA)), names), max_size=6)
HEAD = bytes.fromhex("0001 8000 0001 0001 0000 0000") + b"\1a\0\0\1\0\1"


def response(name, rows, edns=True):
    message = dns.message.make_response(dns.message.make_query(name, "A", use_edns=edns, id=7))
    for section, owner, kind, target in rows:
        message.sections[section].append(dns.rrset.from_text(owner, 30, "IN", kind, DATA[kind].format(target)))
    return message.to_wire()


def assert_same(ours, wire):
    theirs = dns.message.from_wire(wire, one_rr_per_rrset=True)
    [question] = theirs.question
    assert (ours.id, ours.flags, ours.rcode) == (theirs.id, theirs.flags, theirs.rcode())
    assert ours.question == (question.name.to_wire(), question.rdtype, question.rdclass)
    for mine, other in zip(ours[3:6], theirs.sections[1:], strict=True):
        found = [(r.name, r.type, 0 if r.ttl >> 31 else r.ttl, r.data) for r in mine if r.type != RecordType.OPT]
        assert found == [(r.name.to_wire(), r.rdtype, r.ttl, r[0].to_wire()) for r in other]


@given(names, records, st.booleans())
def test_dns_messages_are_read_and_written_as_dnspython_does(name, rows, edns):
    wire = response(name, rows, edns)
    message = codec.parse(wire)
    assert_same(message, wire)
    assert_same(message, codec.build(message))


def test_mutated_dns_messages_are_refused_or_read_as_dnspython_does():
    chance, compared = random.Random(1), 0
    seed = response("www.example.test.", [(1, "www.example.test.", kind, "b.example.test.") for kind in DATA], False)
    checked = {RecordType.__members__.get(kind, 999) for kind in DATA}
    for _ in range(4000):
        wire = bytearray(seed)
        for _ in range(chance.randint(1, 3)):
            wire[chance.randrange(4, len(wire))] = chance.choice([0, 1, 12, 0xC0, chance.randrange(256)])
        try:
            message = codec.parse(bytes(wire))
        except MalformedMessage:
            continue
        if all(record.type in checked and record.dns_class == 1 for record in message.answers):
            assert_same(message, bytes(wire))
            compared += 1
    assert compared > 300


def test_truncated_dns_message_yields_its_complete_records():
    wire = response("a.", [(1, "a.", "A", "")] * 3, False)
    for length in range(len(HEAD), len(wire)):
        message = codec.parse_partial(wire[:length])
        assert (len(message.answers), message.is_complete) == ((length - len(HEAD)) // 16, False)


@pytest.mark.parametrize(
    ("wire", "reason"),
    [
        (b"", "less than a header"),
        (bytes(12), "0 questions"),
        (HEAD[:-1], "within its question"),
        (HEAD + b"\xc0\x13", "invalid label or compression pointer"),
        (HEAD + b"\x40\x0c", "invalid label or compression pointer"),
        (HEAD + b"\1a" * 127 + b"\xc0\x0c", "more than 255"),
        (HEAD + bytes.fromhex("00 0001 0001 00000000 0001 00"), "1 bytes of data instead of 4"),
        (HEAD + bytes.fromhex("00 0029 0001 00000000 0000"), "OPT"),
        (HEAD + bytes.fromhex("00 0001 0001 00000000 0004 00000000 00"), "follow the last record"),
    ],
)
def test_malformed_dns_message_is_refused_with_its_reason(wire, reason):
    with pytest.raises(MalformedMessage, match=reason):
        codec.parse(wire)


@pytest.mark.parametrize(("edns", "rcode"), [(False, Rcode.NXDOMAIN), (True, Rcode.BADVERS)])
def test_built_dns_response_matches_its_query(edns, rcode):
    query = dns.message.make_query("wWw.test.", "A", use_edns=edns)
    answer = dns.message.from_wire(codec.build(codec.make_response(codec.parse(query.to_wire()), rcode)))
    assert (query.is_response(answer), answer.rcode(), answer.edns) == (True, rcode, query.edns)


def test_dns_name_text_has_only_safe_characters():
    assert codec.name_text(b"\5A.\x1b\xff_\4TEST\0") == "a???_.test"
    assert codec.name_text(codec.encode_name(".")) == ""


@pytest.mark.parametrize("text", ["a..b", "a" * 64, "a." * 128, "é"])
def test_encoding_invalid_dns_name_fails(text):
    with pytest.raises(ValueError, match="DNS name"):
        codec.encode_name(text)
