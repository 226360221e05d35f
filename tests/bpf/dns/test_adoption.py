"""Tests which answers from before a DNS rule count for toFQDNs."""

import pytest
from dns.message import make_query

from cilia.abi import maps
from cilia.abi.enums import Identity
from laboratory.datapath import rig
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import INGRESS, WORLD, Pod
from laboratory.dns.scene import ALLOW, DENY, dns_rule, plain, record, response, to_fqdns
from services.agent.core.node.pool import REUSE_DELAY_SECONDS

PREFIX, DB = 1 << 24 | 1, to_fqdns("db.test")


@pytest.fixture(autouse=True)
def _without_policy(scene):
    scene.enforce(plain(ALLOW))


@pytest.mark.parametrize(
    ("rules", "is_adopted"),
    [
        (dns_rule("*"), True),
        (dns_rule("db.test", server=WORLD), True),
        (dns_rule("other.test") | plain(ALLOW, 17, 53), True),
        (dns_rule("other.test"), False),
        (dns_rule("*", server=1003), False),
        (dns_rule("*", port=5353), False),
        (dns_rule("*") | plain(DENY, 17, 53, WORLD), False),
        (plain(ALLOW, 17, 53), False),
    ],
)
def test_new_fqdn_rule_uses_earlier_dns_answer_only_if_policy_allows_that_lookup(scene, rules, is_adopted):
    scene.learn("db.test", 1)
    assert scene.connects(1, sport=5000)
    scene.enforce(rules, DB)
    (listed,) = scene.listing().records
    assert [scene.connects(1, sport=5000, flags="A"), scene.connects(1), listed.counts_for_policy] == [is_adopted] * 3


def test_open_connection_survives_first_fqdn_rule_despite_old_dns_answer(scene):
    scene.learn("db.test", 1)
    scene.learn("unused.test", 2)
    scene.pass_time(100)
    assert scene.connects(1, sport=5000)
    scene.enforce(dns_rule("*"), to_fqdns("*.test"))
    server = Pod(scene.address(1), WORLD)
    assert scene.run(tcp(server, scene.client, 443, 5000), server)
    assert (scene.connects(1), scene.connects(2)) == (True, False)


def test_dns_resolved_ip_in_use_stays_allowed_across_policy_creation_and_edits(scene):
    scene.learn("db.test", 1, ttl=5)
    assert scene.connects(1, sport=5000)
    for names in (["db.test"], ["db.test", "more.test"], ["*.test"]):
        scene.run_agent(90)
        scene.enforce(dns_rule(*names), to_fqdns(*names))
        assert (scene.connects(1), scene.connects(1, sport=5000, flags="A")) == (True, True)


def test_fqdn_rule_uses_earlier_dns_answer_if_new_cidr_rule_matches_dns_server(scene):
    trusted = scene.server
    for number, server in enumerate([trusted, Pod(scene.address(53), WORLD)] * 2):
        scene.server = server
        scene.learn("db.test", number)
    scene.node.locate(trusted.address, PREFIX)
    scene.enforce(dns_rule("*", server=PREFIX), DB)
    assert [*map(scene.connects, range(4))] == [True, False, True, False]


def test_fqdn_rule_trusts_earlier_dns_answer_by_server_identity_at_answer_time(scene):
    scene.server = scene.neighbour
    scene.node.allow(scene.server, INGRESS)
    scene.learn("db.test", 1)
    scene.node.add_pod(scene.server._replace(identity=1009))
    scene.node.locate(scene.server.address, 1009)
    for identity in (1009, scene.server.identity):
        scene.enforce(dns_rule("*", server=identity), DB)
        assert scene.connects(1) == (identity != 1009)


@pytest.mark.parametrize(
    ("at_answer", "at_sweep", "at_policy", "is_adopted"),
    [(7, 0, 7, True), (0, 7, 7, True), (7, 7, 8, False), (0, 0, 8, False)],
)
def test_earlier_answer_of_unidentified_dns_pod_is_trusted_only_if_pod_kept_its_ip(
    scene, at_answer, at_sweep, at_policy, is_adopted
):
    scene.node.locate(scene.server.address, Identity.POD, owner=at_answer)
    scene.learn("db.test", 1, ttl=3600)
    assert scene.connects(1)
    scene.node.locate(scene.server.address, Identity.POD, owner=at_sweep)
    scene.run_agent(30)
    scene.pass_time(int(REUSE_DELAY_SECONDS) - 29)
    scene.node.locate(scene.server.address, 1009, owner=at_policy)
    scene.enforce(dns_rule("*", server=1009), DB)
    assert scene.connects(1) == is_adopted


def test_forged_or_unsolicited_dns_answer_is_not_used_by_later_fqdn_rule(scene):
    query = make_query("db.test", "A")
    answer = response(query, record("db.test", scene.address(1)))
    assert all((scene.ask(query), scene.ask(answer), scene.ask(b"x", port=40001), scene.answer(answer, port=40001)))
    scene.enforce(dns_rule("*"), DB)
    assert not scene.connects(1)


def test_dns_cache_from_older_release_is_kept_but_not_used_by_new_fqdn_rules(scene):
    scene.learn("db.test", 1)
    scene.enforce(dns_rule("*"), DB)
    scene.learn("db.test", 2, ttl=5)
    assert all(map(scene.connects, (1, 2)))
    with scene.node.objects.map(maps.DNS_USES) as uses:
        rig.empty(uses)
    scene.pass_time(70, has_agent=False)
    scene.run_agent(30)
    assert (scene.connects(1), scene.connects(2)) == (False, True)
