"""Tests which policy changes keep an Envoy listener, and when an unused listener is removed."""

from cilia.abi.enums import ProxyRule
from cilia.contracts.layer7 import HttpRule, Layer7, Layer7Rule, Unmatched
from cilia.contracts.tables import PROXY_PROTOCOL, PolicyEntry, PolicyKey
from services.agent.features.proxy.listeners import LINGER_SECONDS, ListenerTable
from services.agent.features.proxy.names import MAX_UNIONS, find_combinations
from services.agent.features.proxy.overlaps import ListenerVariants

WEB = 1000


def entry(path="/a", *, peer=0, **fields):
    rules = Layer7((Layer7Rule(http=(HttpRule(path=path),), **fields),))
    return {PolicyKey(False, peer, PROXY_PROTOCOL, 80, 16): PolicyEntry(False, 0, layer7=rules)}


def ids(table, entries, subject=WEB):
    return {each.precedence for each in table.assign(subject, entries, {}).entries.values()}


def test_envoy_listener_is_reused_when_rules_policies_or_peers_change():
    table = ListenerTable()
    assert ids(table, entry()) == ids(table, entry("/b", cookie=9, peer=5)) == ids(ListenerTable(), entry())
    assert [each.policy.rules[0].http[0].path for each in table.listeners()] == ["/b"]


def test_different_selectors_sni_or_identities_get_separate_envoy_listeners():
    table = ListenerTable()
    for entries, subject in ((entry(), 1), (entry(), 2), (entry(peers=1), 1), (entry(server_names=("a.test",)), 1)):
        ids(table, entries, subject)
    assert len({each.id for each in table.listeners()}) == 4


def test_connections_keep_envoy_listener_when_wider_allow_rule_is_added_and_removed():
    def assign(twins):
        (restricted,) = table.assign(WEB, entry(), {}, dict.fromkeys(entry(), twins)).entries.values()
        table.mark_enforced(WEB, 0)
        return restricted.precedence, {each.id: each.policy.unmatched for each in table.listeners()}

    table = ListenerTable()
    used, _ = assign(ListenerVariants.RESTRICTED)
    other = used ^ ProxyRule.OPEN
    assert assign(ListenerVariants.OPEN) == (other, {used: Unmatched.ALLOW})
    table = ListenerTable(table.listeners())
    assert assign(ListenerVariants.RESTRICTED) == (used, {used: Unmatched.DENY})
    assign(ListenerVariants.OPEN)
    for twins in (
        ListenerVariants.OPEN | ListenerVariants.RESTRICTED,
        ListenerVariants.OPEN,
        ListenerVariants.RESTRICTED,
    ):  # both may have connections
        assert assign(twins) == (other, {used: Unmatched.ALLOW, other: Unmatched.DENY})


def test_different_l7_rules_never_share_an_envoy_listener():
    assert len(ids(ListenerTable(), entry("/a", peer=1) | entry("/b", peer=2))) == 2


def test_envoy_listener_from_before_restart_stays_until_policy_map_switches():
    old = ids(previous := ListenerTable(), entry())
    assert [each.policy.unmatched for each in previous.listeners({WEB})] == [Unmatched.DENY, Unmatched.AUDIT]
    table = ListenerTable(previous.listeners({WEB}))
    new = ids(table, entry(peers=1))
    assert not table.expire(1000, old)
    table.mark_enforced(WEB, 1000)
    assert (table.expire(1001, old), table.expire(1000 + LINGER_SECONDS, old)) == (False, True)
    assert {each.id for each in table.listeners()} == new


def test_all_fqdn_rule_combinations_are_precomputed_only_for_up_to_five_name_lists():
    lists = tuple((f"{number}.test",) for number in range(20))
    assert sorted(find_combinations(lists[:5]).listed) == list(range(1, 32))
    assert len(set(find_combinations(lists).listed)) == 20 + MAX_UNIONS
