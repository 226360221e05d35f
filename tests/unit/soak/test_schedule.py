"""Tests the plan of a soak's rounds."""

from itertools import islice

from tests.soak.schedule import plan_rounds

FAULTS, CHANGES = [*"abcde"], [*"xyz"]


def two_laps(seed):
    return [*islice(plan_rounds(seed, FAULTS, CHANGES), 2 * len(FAULTS))]


def test_seed_determines_the_rounds_of_a_soak():
    assert two_laps(1) == two_laps(1) != two_laps(2)


def test_two_laps_have_each_fault_and_change_in_each_form_and_begin_with_the_shared_one():
    rounds = two_laps(1)
    assert rounds[0].shares_rules
    assert len({(each.fault, each.shares_rules) for each in rounds}) == 2 * len(FAULTS)
    assert len({(each.change, each.shares_rules) for each in rounds}) == 2 * len(CHANGES)
