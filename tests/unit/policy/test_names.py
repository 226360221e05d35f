"""Tests the policy component's capacity forecast and warnings for DNS and ``toFQDNs`` rules."""

import pytest

from cilia.contracts.policies import ApplyPolicies, DeletePolicies
from cilia.contracts.tables import PolicyObject
from cilia.model import name_capacity
from cilia.model.dns import automaton
from cilia.model.name_capacity import TooManyNames
from cilia.model.policy.language.parse import decode_object
from services.policy.changes.warnings import check_dns_rules
from tests.unit.model.policy.names import ANY_LOOKUP, fqdns, row
from tests.unit.policy.replica import Replica, replica, small_cluster

KEY = "CiliumNetworkPolicy/x/"


def names(name: str, subject: str, count: int) -> PolicyObject:
    patterns = [f"{name}{number}.test" for number in range(count)]
    return row(fqdns(*patterns), fqdns(*patterns, port=80), name=name, subject=subject, namespace="x")


async def store(one: Replica, *rows: PolicyObject) -> None:
    await one.informer.reach((await one.store.apply(rows)).revision)


async def test_identical_fqdn_patterns_share_one_matching_automaton() -> None:
    async with replica(small_cluster()) as one:
        changed = await one.store.apply([names("a", "", 10)], ApplyPolicies("", dry_run=True))
        assert [(each.name_states, each.name_patterns) for each in changed.forecast] == [(33, 10)] * 2


async def test_policy_update_is_rejected_if_old_plus_new_fqdn_patterns_exceed_node_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(name_capacity, "MAX_NODE_PATTERNS", 30)
    async with replica(small_cluster()) as one:
        await store(one, names("a", "web", 10), names("b", "db", 10))
        before = one.rows()
        with pytest.raises(TooManyNames, match=f"{KEY}b: n1 would need 31 name patterns"):
            await store(one, names("b", "db", 11), names("a0", "nobody", 1))
        assert one.rows() == before
        monkeypatch.setattr(name_capacity, "MAX_NODE_PATTERNS", 5)
        assert (await one.store.delete(DeletePolicies((f"{KEY}b",)))).changes


async def test_fqdn_patterns_of_all_policies_on_one_port_must_fit_one_matcher(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(automaton, "MAX_STATES", 30)
    async with replica(small_cluster()) as one:
        await store(one, names("a", "db", 10))
        with pytest.raises(TooManyNames, match=f"{KEY}b: .* too complex: .*other policies"):
            await store(one, names("b", "db", 9))


@pytest.mark.parametrize(
    ("limit", "words"),
    [
        ("cilia.model.dns.patterns.MAX_LIST_BYTES", "20 bytes"),
        (f"{name_capacity.__name__}.MAX_NODE_STATES", "33 automaton states"),
    ],
)
async def test_fqdn_pattern_limits_apply_even_if_policy_selects_no_pods(
    monkeypatch: pytest.MonkeyPatch, limit: str, words: str
) -> None:
    monkeypatch.setattr(limit, 20)
    async with replica(small_cluster()) as one:
        with pytest.raises(TooManyNames, match=f"{KEY}a: .*{words}"):
            await store(one, names("a", "nobody", 10))


async def test_tofqdns_policy_apply_warns_only_about_pods_without_any_dns_rule() -> None:
    async with replica(small_cluster()) as one:
        await one.store.apply([row(ANY_LOOKUP, namespace="x")])
        rows = [names("a", "web", 1), names("b", "db", 1)]
        changed = await one.store.apply(rows)
        assert [
            *await check_dns_rules(one.informer, [decode_object(each).policy for each in rows], changed, False)
        ] == [f"{KEY}a"]
