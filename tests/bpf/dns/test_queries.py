"""Tests that DNS rules decide which queries reach a DNS server."""

import re
import time

import dns.flags
import dns.name
import dns.rcode
import pytest
from dns.message import from_wire, make_query
from scapy.layers.inet import UDP, IPOption_NOP
from scapy.layers.inet6 import IPv6ExtHdrDestOpt

from cilia.abi.enums import DnsOutcome, EndpointFlag, EventKind
from cilia.contracts.services import Backend, BackendState
from laboratory.datapath.packets import sent
from laboratory.datapath.rig import INGRESS, TC_ACT_SHOT, WORLD, Pod
from laboratory.dns.scene import ALLOW, COOKIE, DENY, dns_rule, plain, record, response, to_fqdns, wire
from laboratory.service_maps import HERE, WEB, service_view, set_services

LONGEST = ".".join(["a" * 63] * 3 + ["b" * 61])


def assert_is_datagram(scene, frame, source, destination, ports):
    """Check all headers and checksums; returns the message."""
    ip = {} if scene.is_ipv6 else {"id": 0, "flags": "DF"}
    message = frame[scene.payload :]
    assert frame[12:] == sent(source, destination, UDP(sport=ports[0], dport=ports[1]), message, **ip)[12:]
    return from_wire(message)


@pytest.mark.parametrize("name", [".", "no.test", "No1.TEST", "no12.test", "no123.test", LONGEST])
@pytest.mark.parametrize("has_options", [False, True])
def test_denied_dns_query_gets_nxdomain(scene, name, has_options):
    scene.enforce(dns_rule("yes.test"))
    query, udp, ip = make_query(name, "TXT", use_edns=0), UDP(sport=40000, dport=53), {}
    if has_options and scene.is_ipv6:
        udp = IPv6ExtHdrDestOpt() / udp
    elif has_options:
        ip = {"options": [IPOption_NOP()] * 4}
    with scene.counting(DnsOutcome.DENIED):
        frame = scene.run(sent(scene.client, scene.server, udp, wire(query), **ip), scene.client)
    answer = assert_is_datagram(scene, frame, scene.server, scene.client, (53, 40000))
    assert query.is_response(answer)
    assert (answer.rcode(), str(answer.question[0]), frame[:6]) == (
        dns.rcode.NXDOMAIN,
        str(query.question[0]),
        scene.client.mac,
    )


def test_every_dns_query_of_a_flow_is_checked_against_the_current_policy(scene):
    scene.enforce(dns_rule("yes.test", LONGEST))
    assert [scene.may_ask(name) for name in ("YES.test", "no.test", LONGEST, "no.test")] == [True, False] * 2
    scene.enforce(dns_rule("no.test"))
    assert [scene.may_ask(name) for name in ("yes.test", "no.test")] == [False, True]
    scene.enforce()
    assert scene.ask(make_query("no.test", "A")) is None


def test_dot_inside_dns_label_is_not_treated_as_label_separator(scene):
    scene.enforce(dns_rule("*.yes.test"))
    assert not scene.may_ask(dns.name.Name([b"a.yes", b"test", b""]))


def test_dns_rules_for_server_and_for_any_peer_are_combined(scene):
    scene.enforce(dns_rule("a.test"), dns_rule("b.test", server=WORLD), dns_rule("c.test", server=1003))
    assert [scene.may_ask(f"{label}.test") for label in "abc"] == [True, True, False]


def test_l4_allow_permits_all_dns_names_and_deny_blocks_all(scene):
    scene.enforce(dns_rule("a.test"), plain(ALLOW, 17, 53), to_fqdns("b.test"))
    scene.learn("b.test", 1)
    assert scene.connects(1)
    scene.enforce(dns_rule("a.test"), plain(DENY, peer=WORLD))
    assert scene.ask(make_query("a.test", "A")) is None


def test_audit_mode_forwards_a_denied_dns_query(scene):
    scene.node.add_pod(scene.client, flags=EndpointFlag.AUDIT)
    scene.enforce(dns_rule("a.test"))
    assert scene.may_ask("a.test")
    assert scene.may_ask("b.test")
    assert [each.event.audited for each in scene.events()] == [0, 1]


def test_dns_answers_and_denials_have_service_ip_as_source(scene):
    client, server, vip = scene.client, scene.neighbour, Pod(WEB.cluster_ips[scene.is_ipv6], WORLD)
    set_services(scene.node.objects, service_view({server.address: Backend(1, BackendState.ACTIVE, node=HERE.node)}))
    scene.node.allow(server, INGRESS)
    scene.enforce(dns_rule("a.test", server=server.identity, port=8080), to_fqdns("a.test"))
    for number in range(1, 4):
        frame = scene.run(sent(client, vip, UDP(sport=4000, dport=80), wire(make_query("b.test", "A"))), client)
        assert assert_is_datagram(scene, frame, vip, client, (80, 4000)).rcode() == dns.rcode.NXDOMAIN
        query = make_query("a.test", "A")
        frame = scene.run(sent(client, vip, UDP(sport=4000, dport=80), wire(query)), client)
        assert frame[12:] == sent(client, server, UDP(sport=4000, dport=8080), wire(query))[12:]
        answer = wire(response(query, record("a.test", scene.address(number))))
        frame = scene.run(sent(server, client, UDP(sport=8080, dport=4000), answer), server)
        assert frame[12:] == sent(vip, client, UDP(sport=80, dport=4000), answer)[12:]
        assert scene.connects(number)


@pytest.mark.parametrize("name", ["a.test", "ab.test"])
@pytest.mark.parametrize(("asked", "forwarded"), [(512, 512), (1232, 1232), (4096, 1232)])
def test_edns_size_is_clamped_to_avoid_fragmentation(scene, name, asked, forwarded):
    scene.enforce(dns_rule("*"))
    frames = [
        sent(scene.client, scene.server, UDP(sport=40000), wire(make_query(name, "A", payload=size, id=1)))
        for size in (asked, forwarded)
    ]
    assert scene.run(frames[0], scene.client)[12:] == frames[1][12:]


def test_malformed_dns_query_is_dropped_and_counted(scene):
    scene.enforce(dns_rule("a.test"))
    good, two = make_query("a.test", "A"), make_query("a.test", "A")
    two.question += make_query("b.test", "A").question
    bad = [b"", b"tunnel", wire(good)[:-1], wire(two), wire(response(good)), wire(good)[:12] + b"\xc0\x0c\0\1\0\1"]
    with scene.counting(DnsOutcome.MALFORMED, len(bad)):
        assert [scene.ask(each) for each in bad] == [None] * len(bad)


def test_second_dns_query_in_udp_gso_packet_cannot_bypass_policy(scene):
    scene.enforce(dns_rule("a.test"))
    allowed, denied = (wire(make_query(name, "A")) for name in ("a.test", "b.test"))
    frame = sent(scene.client, scene.server, UDP(sport=40000), allowed + denied)
    assert scene.node.run("from_pod", frame, scene.client.device, gso_size=len(allowed)).retval == TC_ACT_SHOT


def test_dns_lookup_without_dns_rule_passes_but_does_not_count_for_fqdn_policy(scene):
    scene.enforce(plain(ALLOW, 17, 53), to_fqdns("a.test"))
    query = wire(make_query("a.test", "A", payload=4096))
    assert (scene.ask(query), scene.ask(b"no dns"), scene.answer(b"no dns")) == (query, b"no dns", b"no dns")
    scene.learn("a.test", 1)
    assert [(each.name, each.is_trusted) for each in scene.records()] == [("a.test", False)]
    assert not scene.connects(1)


def test_each_dns_message_emits_event(scene):
    scene.enforce(dns_rule("a.test"))
    scene.learn("a.test", 1)
    scene.may_ask("b.test")
    query, answer, denied = scene.events()
    assert (query.outcome, query.event.cookie, query.event.endpoint) == (DnsOutcome.QUERY, COOKIE, (1, 0))
    assert (answer.outcome, answer.event.is_reply, answer.event.endpoint) == (DnsOutcome.ANSWER, 1, (0, 1))
    assert answer.latency_us > 0
    assert from_wire(answer.message[: answer.bytes_]).answer == [record("a.test", scene.address(1))]
    assert (denied.outcome, denied.event.kind) == (DnsOutcome.DENIED, EventKind.DROP)


def test_stored_dns_name_is_sanitized_to_printable_text(scene):
    scene.enforce(dns_rule("*"))
    labels = [bytes(range(first, first + 32)) for first in range(0, 256, 32)]
    for label in labels:
        scene.learn(str(dns.name.Name([label, b""])), 1)
    assert {each.name for each in scene.records()} == {
        re.sub(rb"[^-\w]", b"?", each.lower()).decode() for each in labels
    }


def test_only_overdue_queries_without_an_answer_count_as_unanswered(scene):
    scene.enforce(dns_rule("a.test"))
    scene.learn("a.test", 1)
    started_ns, ifindex = time.monotonic_ns(), scene.endpoint().ifindex
    assert scene.may_ask("a.test")
    counts = [scene.caches.count_unanswered(ifindex, started_ns + int(each * 1e9)) for each in (0.9, 20, 60)]
    assert counts == [0, 1, 0]
