"""Tests that peer sets reduce the number of policy map entries, and how set ID collisions are
handled.
"""

import pytest

from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry
from cilia.policy.engine import peersets
from cilia.policy.engine.mapstate import ALLOW, DENY, Entries, Match
from cilia.policy.engine.peersets import NOTHING, lay_out, split_by_direction

EVERYTHING = Match(False, 0, 0, 0)


def entries(*ports: int, egress: bool = False, precedence: int = ALLOW) -> Entries:
    return {Match(egress, 6, port, 16): PolicyEntry(precedence == DENY, precedence, 1) for port in ports}


def member_of(number: int) -> Entries:
    return {EVERYTHING: PolicyEntry(deny=False, precedence=0, peer_set=number)}


def test_one_entry_is_written_as_it_is() -> None:
    found = split_by_direction(entries(80))
    assert (found.rows, [part.number for part in found.parts]) == (entries(80), [0])


def test_several_are_a_set_of_which_the_peer_is_a_member() -> None:
    found = split_by_direction(entries(80, 443))
    (part,) = found.parts
    assert part.number >= FIRST_PEER_SET
    assert found.rows == {EVERYTHING: PolicyEntry(deny=False, precedence=0, peer_set=part.number)}


def test_each_direction_is_shared_by_itself() -> None:
    found = split_by_direction(entries(80, 443) | entries(53, egress=True))
    into, out = found.parts
    assert (into.entries, out.entries, out.number) == (entries(80, 443), entries(53, egress=True), 0)
    assert found.rows.keys() == {EVERYTHING, Match(True, 6, 53, 16)}


def test_nothing_is_nothing() -> None:
    assert split_by_direction({}) is NOTHING


def test_the_number_depends_on_the_entries_and_not_on_their_order() -> None:
    one, other = split_by_direction(entries(80, 443)), split_by_direction(entries(443, 80))
    assert one.parts[0].number == other.parts[0].number
    assert one.parts[0].number != split_by_direction(entries(80, 444)).parts[0].number
    assert one.parts[0].number != split_by_direction(entries(80, 443, precedence=DENY)).parts[0].number


def test_classes_with_the_same_entries_share_one_set() -> None:
    peer = split_by_direction(entries(80, 443))
    layout = lay_out({"web": peer, "job": split_by_direction(entries(443, 80)), "nobody": NOTHING})
    assert layout.sets == {peer.parts[0].number: entries(80, 443)}
    assert layout.rows == {"web": peer.rows, "job": peer.rows}
    assert layout.shared == 2


@pytest.fixture
def one_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peersets, "HASH_BITS", 0)


def test_of_two_sets_with_one_number_one_has_another(one_number: None) -> None:
    web, db = split_by_direction(entries(80, 443)), split_by_direction(entries(1, 2) | entries(53, egress=True))
    assert web.parts[0].number == db.parts[0].number
    layout = lay_out({"web": web, "db": db})
    assert (layout.sets, layout.rows) == (
        {FIRST_PEER_SET: entries(1, 2), FIRST_PEER_SET + 1: entries(80, 443)},
        {"web": member_of(FIRST_PEER_SET + 1), "db": member_of(FIRST_PEER_SET) | entries(53, egress=True)},
    )
    assert layout == lay_out({"db": db, "web": web})
    assert lay_out({"web": web}).rows == {"web": web.rows}


def test_who_has_what_every_pod_has_needs_nothing() -> None:
    assert split_by_direction(entries(80), entries(80)) is NOTHING
    found = split_by_direction(entries(80) | entries(53, egress=True), entries(80))
    assert found.rows == entries(53, egress=True)


def test_who_has_more_than_every_pod_is_known_by_an_entry_for_everything() -> None:
    found = split_by_direction(entries(443), entries(80))
    assert found.rows == member_of(found.parts[0].number)
    everything = {EVERYTHING: PolicyEntry(False, ALLOW, 1)}
    assert split_by_direction(everything, entries(80)).rows == everything


def test_what_every_pod_has_is_a_set_of_its_own() -> None:
    layout = lay_out({"web": NOTHING}, entries(80))
    assert (layout.sets, layout.rows, layout.shared) == ({EVERY_POD: entries(80)}, {}, 1)
