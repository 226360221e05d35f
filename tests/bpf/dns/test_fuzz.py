"""Fuzzes the BPF DNS parser against dnspython, and its name-matching automata against ``re``."""

import os
import random
import re
from collections import Counter

import dns.exception
import dns.flags
import dns.rdata
import dns.rrset
import dns.wire
from dns.message import make_query

from cilia.model.dns.patterns import normalize_pattern
from laboratory.datapath.rig import mapped
from laboratory.dns.scene import dns_rule, record, response, wire

ROUNDS = int(os.environ.get("DNS_FUZZ_ROUNDS", "1000"))
NAMES = ["a.test.", "A.TEST.", "b.test.", "b.a.test.", "test.", "c" * 63 + ".test.", r"a\.test."]


def random_record(draw):
    owner, ttl = draw.choice(NAMES), draw.choice([0, 5, 300, 2**31 - 1])
    if draw.random() < 0.15:
        return dns.rrset.from_text(owner, ttl, "IN", "TXT", "x" * draw.randrange(1, 80))
    value = draw.choice([draw.choice(NAMES), f"198.18.0.{draw.randrange(9)}", f"2001:db8::{draw.randrange(9)}"])
    return record(owner, value, ttl=ttl)


def mutate(draw, message):
    data = bytearray(message)
    for _ in range(draw.choice([0, 1, 1, 2, 4])):
        at = draw.randrange(len(data))
        byte = draw.choice([0, 1, 5, 12, 28, 63, 64, 0xC0, data[at] ^ 1 << draw.randrange(8), draw.randrange(256)])
        data[at : at + draw.choice([1, 1, 1, 0, 2, 999])] = [byte]
    return bytes(data)


class Parser(dns.wire.Parser):
    def seek(self, where):
        if where < 12 <= self.current:
            raise dns.exception.FormError("a name points into the header")
        super().seek(where)


def read_answers(parser, count):
    for _ in range(count):
        owner, (kind, family, ttl, length) = parser.get_name(decompress=True), parser.get_struct("!HHIH")
        if family != 1 or kind not in (1, 5, 28):
            parser.get_bytes(length)
            continue
        with parser.restrict_to(length):
            data = dns.rdata.from_wire_parser(family, kind, parser)
        yield owner, 0 if ttl >> 31 else ttl, data


def taught_by(message, query):
    """Return the addresses with their TTL, or None if the message is no valid answer."""
    parser, records, flags, question = Parser(message), [], 0, None
    try:
        number, flags, questions, answers, _, _ = parser.get_struct("!6H")
        question = (
            number,
            flags & dns.flags.QR,
            questions,
            parser.get_name(decompress=True),
            parser.get_struct("!HH")[0],
        )
        if answers > 128:
            return None
        if not flags & 0x780F:
            records.extend(read_answers(parser, answers))
    except dns.exception.DNSException:
        if not flags & dns.flags.TC:
            return None
    name, addresses, ttls, seen = query.question[0].name, set(), [7 * 86400], set()
    if question != (query.id, dns.flags.QR, 1, name, 1):
        return None
    while name is not None:
        own = [(at, ttl, data) for at, (owner, ttl, data) in enumerate(records) if owner == name and at not in seen]
        found, alias = [each for each in own if each[2].rdtype != 5], [each for each in own if each[2].rdtype == 5][:1]
        seen.update(at for at, _, _ in found + alias)
        ttls += [ttl for _, ttl, _ in found + alias]
        addresses.update(mapped(data.address) for _, _, data in found)
        name = alias[0][2].target if alias else None
    return {(address, min(ttls)) for address in addresses}


def test_learned_dns_records_match_dnspython(scene):
    draw, kinds = random.Random(scene.is_ipv6), Counter()
    scene.enforce(dns_rule("*"))
    for _ in range(ROUNDS):
        query = make_query("a.test", "A", id=draw.randrange(65536))
        message = mutate(draw, wire(response(query, *(random_record(draw) for _ in range(draw.randrange(8))))))
        scene.forget()
        scene.ask(query)
        arrived, expected = scene.answer(message), taught_by(message, query)
        assert {(each.address, each.ttl_seconds) for each in scene.records()} == (expected or set()), message.hex()
        if expected is None:
            assert arrived is None or arrived[6:8] == bytes(2), message.hex()
        else:
            assert arrived == message, message.hex()
        kinds["invalid" if expected is None else bool(expected)] += 1
    assert min(kinds[kind] for kind in ("invalid", True, False)) > ROUNDS / 10


def test_fuzzed_dns_query_passes_only_if_dnspython_parses_an_allowed_name(scene):
    draw, query = random.Random(scene.is_ipv6), make_query("a.test", "A", id=1)
    scene.enforce(dns_rule("a.test"))
    for _ in range(ROUNDS):
        message = mutate(draw, wire(query))
        parser = Parser(message)
        try:
            header, name, _ = parser.get_struct("!6H"), parser.get_name(decompress=True), parser.get_struct("!HH")
            is_allowed = (header[1] & dns.flags.QR, header[2], name) == (0, 1, query.question[0].name)
        except dns.exception.DNSException:
            is_allowed = False
        assert (scene.ask(message) == message) == is_allowed, message.hex()


def expression(pattern):
    if set(pattern) == {"*"}:
        return ".*"
    labels, rest = re.fullmatch(r"(\*{2,}\.)?(.*)", pattern).groups()
    return (r"([-\w]+\.)+" if labels else "") + rest.replace(".", r"\.").replace("*", r"[-\w]*")


def test_dns_name_matching_automata_agree_with_regular_expressions(scene):
    draw, verdicts = random.Random(scene.is_ipv6), Counter()

    def name(alphabet):
        return ".".join("".join(draw.choices(alphabet, k=draw.randint(1, 2))) for _ in range(draw.randint(1, 3)))

    for _ in range(20):
        patterns = [draw.choice(["", "", "**."]) + name("az09-_***") for _ in range(6)]
        scene.enforce(dns_rule(*set(map(normalize_pattern, patterns))))
        for asked in (name("aAzZ09-_+") for _ in range(ROUNDS // 20)):
            expected = any(re.fullmatch(expression(each), asked, re.IGNORECASE) for each in patterns)
            assert scene.may_ask(asked) == expected, (patterns, asked)
            verdicts[expected] += 1
    assert min(verdicts[True], verdicts[False]) > ROUNDS / 20
