"""Tests expiry and quotas of addresses learnt from DNS, and flows that outlive those addresses."""

import dns.rcode
import pytest
from dns.message import from_wire, make_query
from scapy.layers.inet import UDP

from cilia.abi.enums import DnsOutcome, DnsWays, PolicyPrecedence
from cilia.contracts.tables import PolicyEntry
from laboratory.datapath.packets import sent
from laboratory.datapath.rig import WORLD, Pod, node
from laboratory.dns.scene import ALLOW, DNS_PROGRAMS, dns_rule, open_scene, plain, record, response, to_fqdns

ANY = dns_rule("*")


@pytest.mark.parametrize("ttl", [0, 5, 3600])
def test_unused_fqdn_ip_expires_after_ttl_plus_grace_period(scene, ttl):
    scene.enforce(ANY, to_fqdns("*.test"))
    scene.learn("a.test", 1, ttl=ttl)
    (found,) = scene.records()
    scene.learn("b.test", 2, ttl=ttl)
    assert ttl + 60 <= (found.expires_ns - found.learnt_ns) / 1e9 <= ttl + 61
    scene.pass_time(ttl + 40)
    assert scene.connects(2)
    scene.pass_time(22)
    assert not scene.connects(1)
    scene.learn("a.test", 1, ttl=ttl)
    assert scene.connects(1)


def test_short_connections_keep_all_ips_of_dns_name_from_expiring(scene):
    scene.enforce(ANY, to_fqdns("*.test"))
    scene.learn("a.test", 1, 2, ttl=5)
    scene.learn("b.test", 3, ttl=5)
    for _ in range(3):
        assert scene.connects(1)
        scene.pass_time(30)
    assert [(each.name, each.is_in_use, each.counts_for_policy) for each in scene.listing().records] == [
        ("a.test", True, True)
    ] * 2
    assert (scene.connects(2), scene.connects(3)) == (True, False)
    scene.pass_time(62)
    assert (scene.connects(1), scene.listing().records) == (False, ())


@pytest.mark.parametrize("protocol", [6, 17])
def test_idle_flow_keeps_dns_name_from_expiring(scene, protocol):
    scene.enforce(ANY, to_fqdns("a.test"), to_fqdns("a.test", protocol=17))
    scene.learn("a.test", 1, 2, ttl=5)
    datagram = sent(scene.client, Pod(scene.address(1), WORLD), UDP(sport=5000, dport=443), b"")
    assert scene.connects(1) if protocol == 6 else scene.run(datagram, scene.client)
    scene.run_agent(90)
    assert scene.connects(2)
    scene.end_flows()
    scene.run_agent(90)
    assert not any(map(scene.connects, (1, 2)))


def test_only_unused_dns_names_expire_while_agent_is_down(scene):
    scene.enforce(ANY, to_fqdns("*.test"))
    scene.learn("a.test", 1, ttl=5)
    scene.learn("b.test", 2, ttl=5)
    assert scene.connects(1)
    scene.pass_time(70, has_agent=False)
    assert (scene.connects(1), scene.connects(2)) == (True, False)


def test_new_flow_does_not_revive_expired_dns_address(scene):
    scene.enforce(ANY, to_fqdns("a.test"), plain(ALLOW, 6, 80))
    scene.learn("a.test", 1, ttl=5)
    assert scene.connects(1)
    scene.pass_time(70)
    scene.end_flows()
    scene.learn("a.test", 2)
    assert (scene.connects(2), scene.connects(1, 80)) == (True, True)
    scene.run_agent(30)
    assert not scene.connects(1)


def test_denied_flow_does_not_keep_dns_name_from_expiring(scene):
    scene.enforce(ANY, to_fqdns("a.test"))
    scene.learn("a.test", 1, ttl=5)
    assert scene.connects(1, sport=5000)
    scene.enforce(ANY, to_fqdns("a.test", port=80))
    assert not scene.connects(1, sport=5000, flags="A")
    scene.run_agent(90)
    assert not scene.connects(1, 80)


def test_shorter_ttl_does_not_shorten_existing_dns_record(scene):
    scene.enforce(ANY, to_fqdns("a.test"))
    scene.learn("a.test", 1, ttl=3600)
    scene.learn("a.test", 1, ttl=0)
    scene.pass_time(100)
    assert scene.connects(1)


def test_flow_stays_allowed_while_any_fqdn_rule_matches(scene):
    def continues(*patterns):
        scene.enforce(ANY, to_fqdns(*patterns))
        return scene.connects(1, sport=5000, flags="A")

    scene.enforce(ANY, to_fqdns("a.test"))
    scene.learn("a.test", 1)
    assert scene.connects(1, sport=5000)
    scene.pass_time(1000)
    assert continues("*.test")
    scene.forget()
    assert continues("*.test", "other")
    assert not continues("other")
    assert continues("*.test")


@pytest.mark.parametrize("before", [ALLOW, PolicyEntry(True, PolicyPrecedence.AUDITED_DEFAULT, audit=True)])
def test_fqdn_flow_survives_removal_of_broader_rule_or_audit_mode(scene, before):
    scene.enforce(ANY, to_fqdns("a.test"), plain(before))
    scene.learn("a.test", 1)
    assert [scene.connects(number, sport=5000) for number in (1, 2)] == [True, True]
    assert [event.audited for event in scene.node.events()[-2:]] == [False, before.audit]
    scene.pass_time(1000)
    scene.enforce(ANY, to_fqdns("a.test"))
    assert [scene.connects(number, sport=5000, flags="A") for number in (1, 2)] == [True, False]


def test_dns_lookup_unblocks_denied_flow(scene):
    scene.enforce(plain(ALLOW))
    assert scene.connects(1, sport=5000)
    scene.enforce(ANY, to_fqdns("a.test"))
    assert not scene.connects(1, sport=5000, flags="A")
    scene.learn("a.test", 1)
    assert scene.connects(1, sport=5000, flags="A")


def test_dns_name_with_many_rotating_ips_evicts_only_its_own_ips(scene):
    scene.enforce(ANY, to_fqdns("*.test"))
    scene.learn("db.test", *range(1, 21))
    for first in range(100, 8100, 50):
        scene.learn("store.test", *range(first, first + 50))
        if first % 500 == 0:
            scene.pass_time(0)
    assert len(scene.records()) <= 128 * DnsWays.ADDRESS
    assert all(map(scene.connects, [*range(1, 21), *range(8000, 8100)]))


def test_dns_answer_too_large_for_smallest_cache_quota_becomes_servfail():
    variables = {"dns_name_sets": 1, "dns_address_sets": 1, "dns_denial_rcode": dns.rcode.REFUSED}
    with node(variables=variables, programs=DNS_PROGRAMS) as small, open_scene(small, False) as scene:
        scene.enforce(dns_rule("*.test"), to_fqdns("n*.test"))
        assert from_wire(scene.ask(make_query("denied", "A"))).rcode() == dns.rcode.REFUSED
        scene.learn("closed.test", 99)
        for number in range(1, 40):
            scene.learn(f"n{number}.test", number)
            assert scene.connects(number)
            assert not scene.connects(99)  # also when another name has taken the place of its name
        assert len(scene.records()) == DnsWays.NAME
        query = make_query("n.test", "A")
        scene.ask(query)
        with scene.counting(DnsOutcome.NO_ROOM):
            arrived = from_wire(scene.answer(response(query, record("n.test", *map(scene.address, range(25))))))
        assert (arrived.rcode(), arrived.answer) == (dns.rcode.SERVFAIL, [])
