"""Tests whose answers count for domainNames, and the verdicts that differ by address family."""

import pytest

from cilia.contracts.tables import NO_NAMES, PolicyEntry
from cilia.model.policy.engine.differences import key_of
from cilia.model.policy.engine.mapstate import Match
from cilia.model.policy.engine.tier_entries import RESOLVER_MARK, Outcome, encode_outcomes, join_families
from laboratory.datapath.rig import INGRESS, WORLD
from laboratory.dns.scene import ALLOW, DENY, dns_rule, plain, to_fqdns

EVERYTHING, LOOKUPS = Match(True, 0, 0, 0), Match(True, 17, 53, 16)


def rows(peer, entries):
    return {key_of(peer, match): tuple(dict(entry.names)) or entry for match, entry in entries.items()}


def resolver(peer):
    return {key_of(peer, RESOLVER_MARK): tuple(dict(NO_NAMES))}


DB = PolicyEntry(False, 0, names=(("db.test", 1),))
ONLY_DB = rows(0, encode_outcomes({EVERYTHING: Outcome(DENY, accepted_names=DB), LOOKUPS: Outcome(ALLOW)}))


@pytest.fixture
def neighbour(scene):
    scene.node.allow(scene.neighbour, INGRESS)
    return scene.neighbour


@pytest.mark.parametrize("own_rules", [{}, dns_rule("*") | to_fqdns("db.test")])
def test_other_dns_server_adds_no_address_to_an_accepted_name(scene, neighbour, own_rules):
    scene.enforce(ONLY_DB, resolver(WORLD), own_rules)
    for number, server in enumerate((neighbour, scene.server) * 2):
        scene.server = server
        scene.learn("db.test", number)
    assert [scene.connects(each) for each in range(4)] == [False, True, False, True]


@pytest.mark.parametrize(
    ("before", "server", "is_kept"),
    [
        (before, server, server == WORLD)
        for before in (plain(ALLOW), dns_rule("*") | to_fqdns("db.test"), dns_rule("*") | plain(ALLOW))
        for server in (WORLD, 1003)
    ],
)
def test_connection_from_before_the_tiers_continues_only_by_the_answer_of_a_resolver(scene, before, server, is_kept):
    scene.enforce(before)
    scene.learn("db.test", 1)
    assert scene.connects(1, sport=5000)
    scene.enforce(ONLY_DB, resolver(server), dns_rule("*"))
    assert [scene.connects(1, sport=5000, flags="A"), scene.connects(1)] == [is_kept] * 2


@pytest.mark.parametrize("order", [1, -1])
def test_earlier_answer_of_another_server_does_not_count_with_that_of_a_resolver(scene, neighbour, order):
    scene.enforce(dns_rule("*"), to_fqdns("db.test"))
    for server, number in [(scene.server, 1), (neighbour, 2)][::order] * 2:
        scene.server = server
        scene.learn("db.test", number)
    assert scene.connects(2, sport=5000)
    scene.enforce(ONLY_DB, resolver(WORLD), dns_rule("*"))
    assert [scene.connects(2, sport=5000, flags="A"), scene.connects(2)] == [False, False]


@pytest.mark.parametrize("entries", [(ALLOW, DENY), (DENY, ALLOW)])
def test_flows_and_lookups_to_a_pod_get_the_outcome_of_their_family(scene, neighbour, entries):
    by_family = rows(neighbour.identity, encode_outcomes({EVERYTHING: join_families(*map(Outcome, entries))}, {}))
    scene.server = neighbour
    scene.enforce(plain(ALLOW))
    scene.learn("db.test", 1)
    scene.enforce(ONLY_DB, by_family, resolver(neighbour.identity))
    found = scene.connects(neighbour), scene.may_ask("other.test"), scene.connects(1)
    assert found == (entries[scene.is_ipv6] is ALLOW,) * 3
