"""Tests that the soak's oracle excuses only what a fault has declared."""

import pytest

from tests.chaos.world import Fact
from tests.soak.oracle import Oracle, Result
from tests.soak.parts import EDGE, WEST, between, link, machine, through_edge

PARTS = between("node1", "node2")


class Bench:
    def __init__(self):
        self.now, self.reports = 0, []
        self.oracle = Oracle(lambda: self.now, self.reports.append)

    def judge(self, allowed, failure, meanwhile=lambda: None):
        def request(_must_pass):
            meanwhile()
            return failure

        self.oracle.results.clear()
        self.oracle.judge("path", allowed, PARTS, request)
        (result,) = self.oracle.results["path"]
        return result


@pytest.fixture
def bench():
    return Bench()


@pytest.mark.parametrize(
    ("allowed", "failure", "result"),
    [
        (True, "", Result.PASSED),
        (True, "lost", Result.FAILED),
        (False, "", Result.LEAKED),
        (False, "lost", Result.BLOCKED),
    ],
)
def test_only_the_wrong_outcomes_of_a_request_are_reported(bench, allowed, failure, result):
    assert bench.judge(Fact(allowed), failure) is result
    is_wrong = result in (Result.FAILED, Result.LEAKED)
    assert (len(bench.reports), len(bench.oracle.problems({}))) == (is_wrong, is_wrong)


def test_outage_excuses_a_failure_on_its_own_path_until_the_recovery_time_is_over(bench):
    with bench.oracle.outage(link("node2", "node1"), recovery_seconds=5):
        bench.now = 100
        assert bench.judge(Fact(True), "lost") is Result.EXCUSED
    assert bench.oracle.recovery_seconds() == 5
    bench.now = 105
    assert bench.judge(Fact(True), "lost") is Result.EXCUSED
    bench.now = 105.1
    assert bench.judge(Fact(True), "lost") is Result.FAILED


def test_outage_of_other_parts_excuses_nothing(bench):
    with bench.oracle.outage(link("node1", "node3"), link("node1", WEST), machine("node3")):
        assert bench.judge(Fact(True), "lost") is Result.FAILED


def test_outage_that_begins_during_a_request_excuses_its_failure(bench):
    def blink():
        with bench.oracle.outage(machine("node2")):
            bench.now += 1
        bench.now += 1

    assert bench.judge(Fact(True), "lost", blink) is Result.EXCUSED


def test_no_outage_excuses_a_forbidden_request_that_passed(bench):
    with bench.oracle.outage(*PARTS):
        assert bench.judge(Fact(False), "") is Result.LEAKED


def test_edited_rule_is_undecided_only_until_the_edit_is_enforced(bench):
    allowed = Fact(True)
    assert bench.judge(allowed, "lost", lambda: allowed.ask(False)) is Result.UNDECIDED
    assert bench.judge(allowed, "", lambda: allowed.enforce(False)) is Result.UNDECIDED
    assert bench.judge(allowed, "") is Result.LEAKED
    allowed.ask(False)
    assert bench.judge(allowed, "") is Result.LEAKED


def test_path_that_was_always_excused_is_a_problem(bench):
    with bench.oracle.outage(*PARTS):
        bench.judge(Fact(True), "lost")
    assert bench.oracle.problems({"path": [Result.PASSED]}) == ["path: no request was passed"]


def test_request_to_a_service_needs_no_particular_backends_machine():
    assert through_edge("node1").isdisjoint({*map(machine, EDGE), link(*EDGE)})
