"""Tests that a chaos schedule depends only on its seed and contains the requested faults."""

from tests.chaos.driver import SHAPE
from tests.chaos.schedule import Act, Fault, Kind, PolicyChange, plan_round
from tests.chaos.world import STEADY_GROUP, Rule

ROUNDS = range(1, 60)


def rounds(seed: int, *kinds: Kind) -> list[tuple[Act, ...]]:
    return [plan_round(seed, number, kinds, SHAPE) for number in ROUNDS]


def test_chaos_schedule_is_determined_by_seed() -> None:
    assert rounds(7, *Kind) == rounds(7, *reversed(Kind))
    assert not {*rounds(7, *Kind)} & {*rounds(8, *Kind)}


def test_chaos_schedule_contains_exactly_requested_fault_kinds() -> None:
    def seen(*kinds: Kind) -> set[Kind]:
        return {act.what.kind for acts in rounds(1, *kinds) for act in acts if isinstance(act.what, Fault)}

    assert seen(*Kind) == {*Kind}
    assert seen(Kind.KILL, Kind.SLOW_DISK) == {Kind.KILL, Kind.SLOW_DISK}
    assert seen() == set()


def test_chaos_schedule_can_cycle_through_one_fault_kind_per_round() -> None:
    acts = [act for number in range(len(Kind)) for act in plan_round(1, 1 + number, Kind, SHAPE, each=True)]
    assert [act.what.kind for act in acts if isinstance(act.what, Fault)] == sorted(Kind)


def test_every_chaos_round_moves_a_denial_between_a_foe_and_its_server() -> None:
    for acts in rounds(5):
        rules = {act.what.rule for act in acts if isinstance(act.what, PolicyChange)}
        assert Rule.FOES_KEEP_AWAY in rules
        assert rules & {Rule.FRIENDS, Rule.ALL_BUT_FOES}


def test_chaos_schedule_is_time_ordered_and_never_changes_control_group_pods() -> None:
    for acts in rounds(3, *Kind):
        assert [act.at for act in acts] == sorted(act.at for act in acts)
        assert all(isinstance(act.what, Fault) or act.what.group != STEADY_GROUP for act in acts)
