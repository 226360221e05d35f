"""Tests that the compact arrays of sequence numbers per identity behave like a dictionary."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity, Revision
from services.policy.realisation.sequences import SPARE_SUBJECTS, Sequences, Subjects
from tests.property.examples import examples

subjects = st.integers(0, 8).map(Identity)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(st.tuples(subjects, st.integers(1, 9).map(Revision))), st.sets(subjects))
def test_policy_ack_tracker_keeps_newest_revision_per_identity(
    history: list[tuple[Identity, Revision]], asked: set[Identity]
) -> None:
    kept, model = Sequences(), dict[Identity, Revision]()
    for subject, sequence in history:
        assert kept.advance({subject: sequence}, set) == {each: model[each] for each in model.keys() & {subject}}
        model[subject] = max(sequence, model.get(subject, Revision(0)))
    assert kept.by_subject() == model
    assert set(Subjects(asked)) == asked
    assert {each for each in map(Identity, range(10)) if each in Subjects(asked)} == asked


@pytest.mark.parametrize("subject", [-1, 1 << 32])
def test_policy_ack_tracker_rejects_out_of_range_identity_without_side_effects(subject: int) -> None:
    kept = Sequences()
    with pytest.raises(OverflowError):
        kept.advance({Identity(subject): Revision(1)}, set)
    assert kept.advance({Identity(7): Revision(1)}, set) == {}
    assert kept.by_subject() == {7: 1}


def test_policy_ack_tracker_rejects_out_of_range_revision_without_side_effects() -> None:
    kept = Sequences()
    kept.advance({7: 1, 8: 1}, set)
    with pytest.raises(OverflowError):
        kept.advance({7: 2, 8: 1 << 64}, set)
    assert kept.by_subject() == {7: 1, 8: 1}


def test_policy_ack_tracker_prunes_identities_that_left_node() -> None:
    kept = Sequences()
    for number in range(1, 1001):
        kept.advance({Identity(number): Revision(number)}, lambda: {Identity(1)})
    assert kept.by_subject().keys() >= {1, *range(1001 - SPARE_SUBJECTS, 1001)}
    assert len(kept.by_subject()) < 3 * SPARE_SUBJECTS
