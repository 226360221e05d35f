"""The probes that a pod's node sends when many policies share its gateways."""

import pytest

from services.agent.features.egress.source.paths import STARTUP_ROUNDS
from services.agent.features.egress.source.schedule import TURN_ROUNDS, ProbeSchedule, Target

TARGETS = frozenset(Target(group, node) for group in range(1, 101) for node in (1, 2))


def run(schedule, working, rounds=1):
    """Return the probes of the last round, and the targets that count as answering after it."""
    answers = {each.paths()[0]: "192.0.2.7" for each in working}
    for _ in range(rounds):
        schedule.record(due := schedule.choose(), answers)
    return due, {Target(key.group, key.node) for key, address in schedule.list_results(set()).items() if address}


def settled(working):
    schedule = ProbeSchedule()
    schedule.set_targets(TARGETS)
    assert run(schedule, working) == (TARGETS, working)
    run(schedule, working, STARTUP_ROUNDS)
    return schedule


@pytest.mark.parametrize("served", [100, 1, 0])
def test_settled_gateways_get_a_probe_for_every_16_groups(served):
    working = {each for each in TARGETS if each.group <= served}
    assert len(run(settled(working), working)[0]) <= 2 * (100 // TURN_ROUNDS + 2)


@pytest.mark.parametrize("served", [100, 1])
def test_death_and_return_of_a_gateway_show_in_all_its_groups_within_two_rounds(served):
    working = {each for each in TARGETS if each.group <= served}
    schedule, survivors = settled(working), {each for each in working if each.node == 2}
    assert run(schedule, survivors, 2)[1] == survivors
    run(schedule, survivors, 2 * STARTUP_ROUNDS)
    assert run(schedule, working, TURN_ROUNDS if served == 1 else 2)[1] == working


def test_fault_of_one_group_shows_within_a_turn_while_the_targets_keep_changing():
    schedule, working = settled(TARGETS), TARGETS - {Target(77, 1)}
    for _ in range(TURN_ROUNDS):
        schedule.set_targets(TARGETS)
        answering = run(schedule, working)[1]
    assert answering == working


def test_lost_probe_is_repeated_in_the_next_round():
    schedule = settled(TARGETS)
    lost, _ = run(schedule, set())
    due, answering = run(schedule, TARGETS)
    assert (lost <= due, answering) == (True, TARGETS)
