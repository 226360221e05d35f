"""Tests that peer sets reduce the number of policy map entries, and how set ID collisions are
handled.
"""

import pytest

from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry
from cilia.model.policy.engine import peersets
from cilia.model.policy.engine.mapstate import ALLOW, DENY, Entries, Match
from cilia.model.policy.engine.peersets import NO_PEER_ENTRIES, lay_out, split_by_direction

EVERYTHING = Match(False, 0, 0, 0)


def entries(*ports: int, egress: bool = False, precedence: int = ALLOW) -> Entries:
    return {Match(egress, 6, port, 16): PolicyEntry(precedence == DENY, precedence, 1) for port in ports}


def member_of(number: int) -> Entries:
    return {EVERYTHING: PolicyEntry(deny=False, precedence=0, peer_set=number)}


def test_peer_with_one_policy_map_entry_is_stored_without_indirection() -> None:
    found = split_by_direction(entries(80))
    assert (found.rows, [part.number for part in found.parts]) == (entries(80), [0])


def test_multiple_policy_map_entries_of_peer_are_stored_as_shareable_group() -> None:
    found = split_by_direction(entries(80, 443))
    (part,) = found.parts
    assert part.number >= FIRST_PEER_SET
    assert found.rows == {EVERYTHING: PolicyEntry(deny=False, precedence=0, peer_set=part.number)}


def test_policy_map_entries_are_grouped_separately_for_ingress_and_egress() -> None:
    found = split_by_direction(entries(80, 443) | entries(53, egress=True))
    into, out = found.parts
    assert (into.entries, out.entries, out.number) == (entries(80, 443), entries(53, egress=True), 0)
    assert found.rows.keys() == {EVERYTHING, Match(True, 6, 53, 16)}


def test_peer_without_policy_map_entries_creates_no_entry_group() -> None:
    assert split_by_direction({}) is NO_PEER_ENTRIES


def test_policy_map_entry_group_id_is_independent_of_entry_order() -> None:
    one, other = split_by_direction(entries(80, 443)), split_by_direction(entries(443, 80))
    assert one.parts[0].number == other.parts[0].number
    assert one.parts[0].number != split_by_direction(entries(80, 444)).parts[0].number
    assert one.parts[0].number != split_by_direction(entries(80, 443, precedence=DENY)).parts[0].number


def test_peers_with_identical_policy_map_entries_share_one_copy() -> None:
    peer = split_by_direction(entries(80, 443))
    layout = lay_out({"web": peer, "job": split_by_direction(entries(443, 80)), "nobody": NO_PEER_ENTRIES})
    assert layout.sets == {peer.parts[0].number: entries(80, 443)}
    assert layout.rows == {"web": peer.rows, "job": peer.rows}
    assert layout.shared == 2


@pytest.fixture
def one_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peersets, "HASH_BITS", 0)


def test_policy_map_entry_group_id_collision_is_resolved(one_number: None) -> None:
    web, db = split_by_direction(entries(80, 443)), split_by_direction(entries(1, 2) | entries(53, egress=True))
    assert web.parts[0].number == db.parts[0].number
    layout = lay_out({"web": web, "db": db})
    assert (layout.sets, layout.rows) == (
        {FIRST_PEER_SET: entries(1, 2), FIRST_PEER_SET + 1: entries(80, 443)},
        {"web": member_of(FIRST_PEER_SET + 1), "db": member_of(FIRST_PEER_SET) | entries(53, egress=True)},
    )
    assert layout == lay_out({"db": db, "web": web})
    assert lay_out({"web": web}).rows == {"web": web.rows}


def test_peer_covered_by_all_pods_rules_needs_no_own_policy_map_entries() -> None:
    assert split_by_direction(entries(80), entries(80)) is NO_PEER_ENTRIES
    found = split_by_direction(entries(80) | entries(53, egress=True), entries(80))
    assert found.rows == entries(53, egress=True)


def test_peer_differing_from_all_pods_rules_gets_own_catch_all_policy_map_entry() -> None:
    found = split_by_direction(entries(443), entries(80))
    assert found.rows == member_of(found.parts[0].number)
    everything = {EVERYTHING: PolicyEntry(False, ALLOW, 1)}
    assert split_by_direction(everything, entries(80)).rows == everything


def test_policy_map_entries_for_all_pods_are_grouped_separately() -> None:
    layout = lay_out({"web": NO_PEER_ENTRIES}, entries(80))
    assert (layout.sets, layout.rows, layout.shared) == ({EVERY_POD: entries(80)}, {}, 1)
