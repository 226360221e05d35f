"""Tests grouping peers by the selectors that match them, against matching each peer separately."""

from collections import defaultdict

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from cilia.contracts.labels import workload
from cilia.model.policy.engine.peer_classes import MAX_COPIED_MEMBERS, Criteria, PeerClass, PeerClasses, split_members
from cilia.model.policy.engine.reserved import reserved_labels
from cilia.model.policy.engine.rules import EVERYTHING, NAMESPACED, Operator, Requirement, Selector
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ANY_POD, Selection, make_peer
from tests.property.examples import examples

ONE, OTHER = Selection(EVERYTHING, set()), Selection(EVERYTHING, set())


@settings(max_examples=examples(200), deadline=None)
@given(st.lists(st.sets(st.integers(1, 8).map(Identity)), max_size=5))
def test_policy_peers_are_grouped_by_matching_selectors(members: list[set[Identity]]) -> None:
    selections = [Selection(EVERYTHING, set(some)) for some in members]
    expected = defaultdict[frozenset[Selection], set[Identity]](set)
    for identity in set[Identity]().union(*members):
        expected[frozenset(each for each in selections if identity in each.members)].add(identity)
    assert split_members({each: each.members for each in selections}) == expected
    assert [each.members for each in selections] == members


def test_policy_peer_grouping_handles_selectors_that_match_everything() -> None:
    index, without = SelectorIndex(), {Identity(300), Identity(301)}
    pods = {Identity(300 + each): workload("shop", {"app": str(each % 3)}) for each in range(MAX_COPIED_MEMBERS)}
    peers = {**reserved_labels(True), **pods, ANY_POD: frozenset()}
    for identity, labels in peers.items():
        index.put(make_peer(identity, labels))
    selectors = EVERYTHING, Selector((NAMESPACED,)), Selector((Requirement("k8s", "app", Operator.IN, ("1",)),))
    criteria, expected = Criteria(frozenset(map(index.use, selectors)), False), defaultdict(list)
    for identity in sorted(peers.keys() - without):
        expected[criteria.classify(identity, index.seen(identity))].append(identity)
    found = criteria.find_members(index, without)
    assert {each: sorted(members) for each, members in found.items()} == expected
    assert all(len(members) == len(expected[each]) for each, members in found.items())


def test_group_of_equally_selected_policy_peers_is_removed_with_last_member() -> None:
    by_one = PeerClass(frozenset({ONE}), frozenset(), False)
    classes = PeerClasses(Criteria(frozenset({ONE}), False), {})
    nobody = classes.present
    classes.move(None, by_one)
    present = classes.present
    assert (nobody, present) == ((), (by_one,))
    classes.move(None, by_one)
    classes.move(by_one, None)
    assert (classes.present is present, classes.sizes) == (True, {by_one: 1})
    classes.move(by_one, None)
    assert classes.present == ()


def test_policy_peer_matching_no_selector_is_not_grouped_unless_it_is_host() -> None:
    criteria = Criteria(frozenset({ONE}), False)
    assert criteria.restrict(PeerClass(frozenset({OTHER}), frozenset(), False)) is None
    assert criteria.restrict(PeerClass(frozenset({OTHER}), frozenset(), True)) == PeerClass(
        frozenset(), frozenset(), True
    )
