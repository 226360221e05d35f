"""Tests that the agent tracks a peer identity as long as a desired or enforced policy
selects it.
"""

from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from services.agent.core.ipcache.peers import NeededPeers

WEB, DB, A, B = map(Identity, (300, 301, 400, 401))


def test_peer_identity_is_tracked_until_its_policy_is_no_longer_enforced() -> None:
    interest = NeededPeers()
    interest.set_pending(WEB, {A})
    assert interest.take_changes() == {A}
    interest.mark_enforced(WEB)
    interest.set_pending(WEB, {B})
    assert interest.take_changes() == {B}
    assert {A, B} <= {each for each in (A, B) if each in interest}
    interest.mark_enforced(WEB)
    assert interest.take_changes() == {A}
    assert A not in interest


def test_policy_peer_added_and_removed_between_polls_is_not_reported_as_change() -> None:
    interest = NeededPeers()
    interest.set_pending(WEB, {A})
    interest.set_pending(WEB, set())
    assert interest.take_changes() == set()


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["announce", "settle", "forget"]), st.sampled_from([WEB, DB]), st.frozensets(st.integers(1, 4))
    )
)


@given(STEPS)
def test_tracked_identities_are_union_of_all_policy_peers(steps: list[tuple[str, Identity, frozenset[int]]]) -> None:
    interest, next_, in_force = NeededPeers(), dict[Identity, frozenset[int]](), dict[Identity, frozenset[int]]()
    known = set[int]()
    for act, subject, peers in steps:
        match act:
            case "announce":
                interest.set_pending(subject, frozenset(map(Identity, peers)))
                next_[subject] = peers
            case "settle":
                interest.mark_enforced(subject)
                in_force[subject] = next_.get(subject, frozenset())
            case _:
                interest.forget(subject)
                next_.pop(subject, None)
                in_force.pop(subject, None)
        needed = set().union(*next_.values(), *in_force.values())
        known ^= interest.take_changes()
        assert known == needed
        assert len(interest) == len(needed)
