"""Entries of the map: ranges as prefixes, redundancy, precedence and the lookup."""

import zlib

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.mapstate import (
    ALLOW,
    DENY,
    Entries,
    Match,
    RuleEntry,
    broader_matches,
    expand_rule,
    merge_rule_entries,
)
from cilia.model.policy.engine.port_ranges import split_range
from cilia.model.policy.engine.rules import PortRange, Rule
from cilia.model.policy.engine.verdict import decide

WEB, DB = Identity(256), Identity(257)
TCP_80 = Match(False, 6, 80, 16)
TCP = Match(False, 6, 0, 0)
ALL = Match(False, 0, 0, 0)


@pytest.mark.parametrize(
    ("first", "last", "count"),
    [
        (1, 65_534, 30),
        (1, 65_535, 16),
        (1024, 65_535, 6),
        (30_000, 32_767, 5),
        (80, 90, 3),
        (0, 65_535, 1),
        (80, 80, 1),
    ],
)
def test_port_range_splits_into_as_few_prefixes_as_in_cilium(first: int, last: int, count: int) -> None:
    blocks = split_range(first, last)
    assert len(blocks) == count
    assert [port for start, bits in blocks for port in range(start, start + (1 << 16 - bits))] == list(
        range(first, last + 1)
    )


def test_port_range_prefixes_match_cilium() -> None:
    assert split_range(80, 90) == ((80, 13), (88, 15), (90, 16))


def test_policy_map_port_key_is_covered_by_port_prefix_protocol_and_wildcard_keys() -> None:
    found = list(broader_matches(TCP_80))
    assert len(found) == 17
    assert found[0] == Match(False, 6, 80, 15)
    assert found[-2:] == [TCP, ALL]


def rule_entry(match: Match, precedence: int = ALLOW, policy: str = "p", cookie: int = 1) -> RuleEntry:
    """Return a rule_entry of the policy ``p``."""
    return RuleEntry(match, precedence, policy, cookie)


def verdicts(entries: Entries) -> dict[Match, bool]:
    """Return match -> allowed."""
    return {match: not entry.deny for match, entry in entries.items()}


def test_policy_map_omits_allow_covered_by_broader_deny() -> None:
    assert verdicts(merge_rule_entries([rule_entry(TCP_80), rule_entry(TCP, DENY)])) == {TCP: False}


def test_policy_map_keeps_deny_covered_by_broader_allow() -> None:
    assert verdicts(merge_rule_entries([rule_entry(TCP_80, DENY), rule_entry(TCP)])) == {TCP: True, TCP_80: False}


def test_policy_map_omits_allow_covered_by_broader_allow() -> None:
    assert verdicts(merge_rule_entries([rule_entry(TCP_80), rule_entry(ALL)])) == {ALL: True}


def test_policy_map_omits_peer_entry_covered_by_wildcard_entry() -> None:
    wild = merge_rule_entries([rule_entry(TCP)])
    assert merge_rule_entries([rule_entry(TCP), rule_entry(TCP_80)], wild) == {}
    assert verdicts(merge_rule_entries([rule_entry(TCP_80, DENY)], wild)) == {TCP_80: False}


def test_policy_map_key_conflict_prefers_deny_then_lowest_policy_cookie() -> None:
    rule_entries = [rule_entry(TCP, ALLOW, "a", 1), rule_entry(TCP, DENY, "c", 3), rule_entry(TCP, DENY, "b", 2)]
    assert merge_rule_entries(rule_entries) == {TCP: PolicyEntry(deny=True, precedence=DENY, cookie=2)}
    assert merge_rule_entries(reversed(rule_entries)) == merge_rule_entries(rule_entries)


def entry(*, deny: bool = False, cookie: int = 0) -> PolicyEntry:
    """Return an entry at the usual precedence."""
    return PolicyEntry(deny=deny, precedence=DENY if deny else ALLOW, cookie=cookie)


def test_policy_map_lookup_without_match_denies() -> None:
    verdict = decide({}, WEB, egress=False, protocol=6, port=80)
    assert (verdict.allowed, verdict.entry, verdict.cookie) == (False, None, 0)


def test_wildcard_peer_deny_overrides_more_specific_allow() -> None:
    state = {PolicyKey(False, WEB, 6, 80, 16): entry(), PolicyKey(False, Identity(0), 0, 0, 0): entry(deny=True)}
    assert not decide(state, WEB, egress=False, protocol=6, port=80).allowed


def test_policy_lookup_at_equal_precedence_prefers_longer_match_then_specific_peer() -> None:
    state = {
        PolicyKey(False, WEB, 6, 80, 12): entry(cookie=1),
        PolicyKey(False, Identity(0), 6, 80, 16): entry(cookie=2),
        PolicyKey(False, DB, 6, 80, 16): entry(cookie=3),
    }
    assert decide(state, WEB, egress=False, protocol=6, port=80).cookie == 2
    assert decide(state, DB, egress=False, protocol=6, port=80).cookie == 3
    assert not decide(state, WEB, egress=True, protocol=6, port=80).allowed


def test_policy_map_lookup_matches_port_by_bit_prefix() -> None:
    state = {PolicyKey(False, WEB, 6, 80, 13): entry()}
    assert [port for port in range(70, 100) if decide(state, WEB, egress=False, protocol=6, port=port).allowed] == list(
        range(80, 88)
    )


def ports_entry(first: int, last: int, *, deny: bool = False, policy: str = "a", protocol: int = 6) -> list[RuleEntry]:
    rule = Rule(False, deny, None, tuple(PortRange(protocol, port, port) for port in range(first, last + 1)))
    return list(expand_rule(rule, policy, zlib.crc32(policy.encode()), lambda _: ()))


def test_policy_map_merges_adjacent_ports_into_prefixes() -> None:
    entries = merge_rule_entries(ports_entry(8000, 8063))
    assert [(match.port, match.bits) for match in entries] == [(8000, 10)]


def test_policy_map_merges_full_port_range_into_one_protocol_entry() -> None:
    assert [*merge_rule_entries(ports_entry(0, 65_535))] == [Match(False, 6, 0, 0)]


def test_policy_map_does_not_merge_ports_of_different_policies() -> None:
    rule_entries = [
        rule_entry for port in range(8000, 8064) for rule_entry in ports_entry(port, port, policy="ab"[port % 2])
    ]
    assert len(merge_rule_entries(rule_entries)) == 64


def test_merged_deny_port_range_replaces_policy_map_entries_it_overrides() -> None:
    rule_entries = [*ports_entry(8000, 8063, deny=True), RuleEntry(Match(False, 6, 8000, 10), ALLOW, "b", 2)]
    ((match, entry),) = merge_rule_entries(rule_entries).items()
    assert (match.port, match.bits, entry.deny) == (8000, 10, True)


def test_policy_map_does_not_merge_few_or_scattered_ports() -> None:
    """Each length of prefix costs the first packet of a flow a probe."""
    assert len(merge_rule_entries(ports_entry(8000, 8003))) == 4
    scattered = [rule_entry for port in range(8000, 8600, 3) for rule_entry in ports_entry(port, port)]
    assert len(merge_rule_entries(scattered)) == 200
