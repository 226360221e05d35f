"""Tests which addresses are learnt from a DNS response, and which connections they then allow."""

from itertools import pairwise, permutations

import dns.flags
import pytest
from dns.message import from_wire, make_query
from scapy.layers.inet import UDP, fragment
from scapy.layers.inet6 import IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Ether

from cilia.abi.enums import DnsOutcome
from laboratory.datapath.packets import network, sent
from laboratory.datapath.rig import INGRESS, WORLD, Pod, mapped
from laboratory.dns.scene import ALLOW, COOKIE, DENY, dns_rule, open_scene, plain, record, response, to_fqdns, wire
from tests.bpf.datapath import masquerading
from tests.bpf.dns.test_queries import assert_is_datagram

ANY = dns_rule("*")


@pytest.mark.usefixtures("one_cpu")
def test_dns_lookup_immediately_allows_ip_only_for_its_pod_and_port(scene):
    for pod in (scene.client, scene.neighbour):
        scene.enforce(ANY, to_fqdns("*.yes.test"), pod=pod)
    assert not scene.connects(1, sport=5000)
    changes = scene.node.change.load_u32(0)
    scene.learn("A.yes.test", 1)
    scene.learn("no.test", 2)
    assert scene.connects(1, sport=5000)
    assert scene.connects(1)
    assert scene.node.events()[-1].cookie == COOKIE
    assert not any((scene.connects(2), scene.connects(1, 80), scene.connects(1, pod=scene.neighbour)))
    assert scene.node.change.load_u32(0) == changes
    (found,) = scene.caches.names_of(scene.node.devices["lxc1"], mapped(scene.address(1)))
    assert (found.name, found.ttl_seconds, found.is_trusted) == ("a.yes.test", 30, True)


def test_fqdn_rules_of_every_form_apply_to_earlier_lookups(scene):
    scene.enforce(ANY)
    for number, name in enumerate("abcd"):
        scene.learn(name, number + 1)
    scene.enforce(ANY, to_fqdns("a"), to_fqdns("b", port=256, bits=8), to_fqdns("c", protocol=0, port=0, bits=0))
    opened = {port: [number for number in range(1, 5) if scene.connects(number, port)] for port in (443, 300, 80)}
    assert opened == {443: [1, 2, 3], 300: [2, 3], 80: [3]}


def test_ip_is_allowed_if_any_of_its_dns_names_is_allowed(scene):
    scene.enforce(ANY, to_fqdns("n9.test"))
    for number in range(20):
        scene.learn(f"n{number}.test", 1)
    assert scene.connects(1)


def test_fqdn_rule_allows_neither_pod_ips_nor_denied_ips(scene):
    scene.node.allow(scene.neighbour, INGRESS)
    scene.enforce(ANY, to_fqdns("a.test"), plain(DENY, 6, 443, WORLD))
    assert scene.look_up("a.test", record("a.test", scene.neighbour.address, scene.address(1)))
    assert not scene.connects(scene.neighbour)
    assert not scene.connects(1)


def test_any_query_passes_to_dns_server_allowed_by_fqdn_rule(scene):
    scene.enforce(dns_rule("*", server=WORLD), to_fqdns("ns.test", protocol=17, port=53))
    scene.node.locate(scene.address(1), 1 << 24 | 1)
    scene.learn("ns.test", 1)
    scene.server = Pod(scene.address(1), 0)
    assert scene.may_ask("a.test")


def test_cname_chain_in_any_order_is_learned_under_query_name_with_min_ttl(scene):
    scene.enforce(ANY, to_fqdns("a.test"), to_fqdns("c.test", port=80))
    chain = [
        record("a.test", "B.test.", ttl=50),
        record("b.test", "c.test.", ttl=7),
        record("c.test", scene.address(1)),
    ]
    for records in permutations([*chain, record("other.test", scene.address(2), ttl=1)]):
        scene.forget()
        assert scene.look_up("a.test", *records)
        assert [(each.name, each.ttl_seconds) for each in scene.records()] == [("a.test", 7)]
    assert (scene.connects(1), scene.connects(1, 80), scene.connects(2)) == (True, False, False)


@pytest.mark.parametrize(("aliases", "is_learnt"), [(16, True), (17, False)])
def test_cname_chain_over_length_limit_is_not_learned(scene, aliases, is_learnt):
    scene.enforce(ANY, to_fqdns("n0"))
    names = [f"n{number}." for number in range(aliases + 1)]
    records = [*(record(*link) for link in pairwise(names)), record(names[-1], scene.address(1))]
    assert (scene.look_up("n0", *records), scene.connects(1)) == (is_learnt, is_learnt)


def test_records_outside_dns_answer_section_are_not_learned(scene):
    scene.enforce(ANY)
    query = make_query("a.test", "A")
    answer = response(query)
    answer.additional.append(record("a.test", scene.address(1)))
    scene.ask(query)
    assert (scene.answer(answer), scene.records()) == (wire(answer), [])


def test_dns_cache_learns_only_first_response_to_pending_query(scene):
    scene.enforce(ANY)
    query, forged = make_query("a.test", "A", id=1), record("a.test", scene.address(2))
    scene.ask(query)
    scene.ask(make_query("x.test", "A"), port=40001)
    others = [make_query("a.test", "A", id=2), make_query("a.test", "MX", id=1), make_query("b.test", "A", id=1)]
    with scene.counting(DnsOutcome.UNSOLICITED, 5), scene.counting(DnsOutcome.MALFORMED):
        assert not any(scene.answer(response(other, forged)) for other in others)
        assert not scene.answer(response(query, forged), port=40001)
        assert not scene.answer(wire(response(query, forged, record("b.test", "c.test.")))[:-1])
        assert scene.answer(response(query, record("a.test", scene.address(1))))
        assert not scene.answer(response(query, forged))
    assert [each.address for each in scene.records()] == [mapped(scene.address(1))]


def test_dns_rule_added_during_lookup_does_not_fail_lookup(scene):
    scene.enforce(plain(ALLOW))
    query = make_query("a.test", "A")
    scene.ask(query)
    scene.enforce(ANY, to_fqdns("a.test"))
    assert scene.answer(response(query, record("a.test", scene.address(1))))
    assert scene.connects(1)


def test_complete_records_of_truncated_dns_answer_are_learned(scene):
    scene.enforce(ANY, to_fqdns("a.test"))
    query = make_query("a.test", "A")
    answer = response(query, record("a.test", scene.address(1), scene.address(2)))
    answer.flags |= dns.flags.TC
    scene.ask(query)
    assert scene.answer(wire(answer)[:-2]) == wire(answer)[:-2]
    assert (scene.connects(1), scene.connects(2)) == (True, False)


def test_oversized_dns_answer_is_delivered_truncated(scene):
    scene.enforce(ANY)
    scene.learn("fits.test", *range(70))
    query = make_query("a.test", "A")
    scene.ask(query)
    arrived = from_wire(scene.answer(response(query, record("a.test", *(f"198.19.0.{each}" for each in range(200))))))
    assert query.is_response(arrived)
    assert (bool(arrived.flags & dns.flags.TC), arrived.answer, len(scene.records())) == (True, [], 70)


def fragments(scene, query, destination, port):
    udp = UDP(sport=53, dport=port) / wire(response(query, record("a.test", *map(scene.address, range(60)))))
    ip = network(scene.server, destination)
    parts = fragment6(ip / IPv6ExtHdrFragment() / udp, 600) if scene.is_ipv6 else fragment(ip / udp, 600)
    return [bytes(Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02") / part) for part in parts]


def test_fragmented_dns_answer_is_delivered_truncated(scene):
    scene.enforce(ANY)
    query = make_query("a.test", "A")
    scene.ask(query)
    first, *later = (scene.run(part, scene.server) for part in fragments(scene, query, scene.client, 40000))
    assert assert_is_datagram(scene, first, scene.server, scene.client, (53, 40000)).flags & dns.flags.TC
    assert (set(later), scene.records()) == ({None}, [])


def test_fragmented_dns_answer_to_a_masqueraded_query_arrives_truncated():
    query = make_query("a.test", "A")
    with masquerading.router() as router:
        for is_ipv6, (client, server, host) in enumerate(masquerading.FAMILIES):
            with open_scene(router, is_ipv6) as scene:
                scene.enforce(ANY)
                port = masquerading.send(router, sent(client, server, UDP(sport=40000), wire(query)))
                first = router.run("from_uplink", fragments(scene, query, host, port)[0], "uplink").packet
                assert assert_is_datagram(scene, first, server, client, (53, 40000)).flags & dns.flags.TC
