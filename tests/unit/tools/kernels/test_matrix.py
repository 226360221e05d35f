"""Tests the table of results by kernel and step, and the recorded measurements that a run
replaces.
"""

from pathlib import Path

from tools.complexity import Complexity, Row, render
from tools.kernels.__main__ import passed, replace_records
from tools.kernels.__main__ import render as render_matrix
from tools.kernels.machine import Outcome, Report

STEPS = ["boot", "load"]
GOOD = Report("6.1.0", Path("/c/6.1"), {"boot": Outcome(True, 12.34, "TCX"), "load": Outcome(True, 1.0, "")})
CUT = Report("6.12.0", Path("/c/6.12"), {"boot": Outcome(True, 9.0, "TCX")})
ONE, OTHER = Complexity(1, 2, 3), Complexity(4, 5, 6)


def test_kernel_passes_test_matrix_only_if_every_step_ran_and_passed() -> None:
    assert passed(GOOD, STEPS)
    assert not passed(CUT, STEPS)
    assert passed(CUT, ["boot"])
    assert not passed(Report("6.1", Path("/c"), {"boot": Outcome(False, 1.0, "")}), ["boot"])


def test_kernel_test_matrix_shows_unreached_step_as_failed_with_console_log_path() -> None:
    lines = render_matrix([GOOD, CUT], STEPS).splitlines()
    assert lines[0] == "Linux 6.1.0"
    assert lines[1].split() == ["boot", "ok", "12.3", "s", "TCX"]
    assert lines[3:] == [
        "Linux 6.12.0",
        "  boot     ok         9.0 s  TCX",
        "  load     FAILED     0.0 s  not reached",
        "  console: /c/6.12",
    ]


def test_verifier_complexity_baseline_is_fully_replaced_for_measured_kernels() -> None:
    before = {Row("6.1", "gone"): ONE, Row("6.1", "stays"): ONE, Row("6.18", "other"): ONE}
    measured = Report("6.1.0", Path("/c"), {}, render({Row("6.1", "stays"): OTHER}))
    assert replace_records(before, [measured]) == {Row("6.1", "stays"): OTHER, Row("6.18", "other"): ONE}


def test_verifier_complexity_baseline_is_kept_for_kernel_without_measurements() -> None:
    before = {Row("6.1", "stays"): ONE}
    assert replace_records(before, [CUT]) == before
