"""Tests that a reconciler step's key lookups scale with the batch size, not the table size."""

from collections.abc import Callable

import pytest

from services.agent.base.reconcile.plan import SLICE_SIZE, Plan, WriteResult
from tests.unit.agent.base.reconcile.kernel import new_backoff

MANY = 5 * SLICE_SIZE
LIMIT = 10
LOOKUPS = 12
"""Most lookups for one object of a step."""


class Key(int):
    """A key that counts how often it is looked up."""

    lookups = 0

    def __hash__(self) -> int:
        Key.lookups += 1
        return int.__hash__(self)

    def __eq__(self, other: object) -> bool:
        return int.__eq__(self, other) is True


def lookups(step: Callable[[], object]) -> int:
    Key.lookups = 0
    step()
    return Key.lookups


def plan_of(desired: dict[Key, str], applied: dict[Key, str]) -> Plan[Key, str]:
    return Plan(desired, applied, new_backoff=new_backoff)


@pytest.fixture(scope="module")
def keys() -> list[Key]:
    return [Key(number) for number in range(MANY)]


def test_reconciler_scans_only_deletions_while_backing_off_from_full_map(keys: list[Key]) -> None:
    desired = dict.fromkeys(keys, "wanted")
    plan = plan_of(desired, {keys[0]: "held"})
    plan.touch(keys)
    batch = plan.take(0.0, LIMIT)
    plan.finish(batch, WriteResult(full="full", left=batch.keys()), 0.0)
    del desired[keys[0]]
    plan.touch(keys[:1])
    assert lookups(lambda: plan.take(0.5, LIMIT)) <= LOOKUPS
    assert plan.applied == {keys[0]: "held"}


def test_reconciler_does_not_look_up_failed_objects_until_retry_is_due(keys: list[Key]) -> None:
    plan = plan_of(dict.fromkeys(keys, "wanted"), {})
    plan.touch(keys)
    batch = plan.take(0.0, MANY)
    plan.finish(batch, WriteResult(refused=dict.fromkeys(keys, "no")), 0.0)
    assert plan.refusals == MANY
    assert lookups(lambda: plan.take(0.5, LIMIT)) <= LOOKUPS
    assert lookups(plan.next_retry) <= LOOKUPS
    assert lookups(plan.first_refusal) <= LOOKUPS


def test_reconciler_skips_up_to_date_objects_in_bounded_batches(keys: list[Key]) -> None:
    entries = dict.fromkeys(keys, "wanted")
    plan = plan_of(entries, dict(entries))
    plan.touch(keys)
    steps = 0
    while plan.pending:
        assert lookups(lambda: plan.take(0.0, LIMIT)) <= LOOKUPS * SLICE_SIZE
        steps += 1
    assert steps == MANY // SLICE_SIZE
    assert not plan.has_more


def test_reconciler_splits_whole_map_operations_into_bounded_steps(keys: list[Key]) -> None:
    plan = plan_of({}, dict.fromkeys(keys, "held"))
    slices = plan.complete()
    for _ in range(MANY // SLICE_SIZE):
        assert lookups(lambda: next(slices)) <= LOOKUPS * SLICE_SIZE
    assert next(slices, None) is None
    assert plan.pending == MANY


def test_reconciler_drift_check_finds_differences_in_bounded_steps(keys: list[Key]) -> None:
    half = MANY // 2
    desired = dict.fromkeys(keys, "wanted")
    plan = plan_of(desired, dict(desired))
    assert sum(plan.complete()) == 0
    plan.begin_check()
    found = dict.fromkeys(keys[half:], "wanted") | {Key(MANY): "foreign", keys[-1]: "other"}
    slices, differences = plan.compare(found), 0
    for _ in range(2 * MANY):
        Key.lookups = 0
        some = next(slices, None)
        if some is None:
            break
        assert Key.lookups <= LOOKUPS * SLICE_SIZE
        differences += len(some)
    assert differences == half + 2
    assert plan.pending == half + 2


def test_write_during_drift_check_is_not_reported_as_drift(keys: list[Key]) -> None:
    desired = dict.fromkeys(keys, "wanted")
    plan = plan_of(desired, dict(desired))
    plan.begin_check()
    slices = plan.compare(dict(desired))
    assert next(slices) == {}
    desired[keys[-1]] = "changed"
    plan.touch(keys[-1:])
    batch = plan.take(0.0, LIMIT)
    plan.finish(batch, WriteResult(), 0.0)
    assert all(some == {} for some in slices)
    assert plan.applied[keys[-1]] == "changed"
