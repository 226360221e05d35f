"""Tests the order in which a pod's egress rules are written."""

from ipaddress import ip_network
from unittest.mock import Mock

from hypothesis import given
from hypothesis import strategies as st

from cilia.abi.structs import EgressRule
from services.agent.features.egress.source.rules import DIRECT, UNSELECTED, RuleMap, Subject, destination_of

NESTED = [destination_of(ip_network(f"10.0.0.0/{bits}")) for bits in (8, 16, 24, 32)]
RULES = st.dictionaries(st.sampled_from(NESTED), st.sampled_from([DIRECT, EgressRule(1, 0), EgressRule(2, 0)]))


class Trie(dict):
    """Records the rule of 10.0.0.0 after each write."""

    def __init__(self):
        self.seen = []

    def update_many(self, entries):
        for key, rule in entries:
            self[key] = rule
            self.seen.append(self[max(self)])

    def delete_many(self, keys):
        for key in keys:
            del self[key]
            self.seen.append(self[max(self)])


@given(RULES, RULES)
def test_address_matches_its_old_or_its_new_rule_during_a_change(old, new):
    trie, versions = Trie(), [UNSELECTED | old, UNSELECTED | new]
    rules = RuleMap(Mock(map=lambda _: trie))
    for each in versions:
        rules.put(Subject(1000, 1), each)
        assert (trie.seen[-1], len(trie)) == (each[max(each)], len(each))
    assert set(trie.seen) == {each[max(each)] for each in versions}
