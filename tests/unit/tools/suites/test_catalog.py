"""Which suite a test belongs to."""

import pytest

from tests.kubernetes.__main__ import MOVE, PARTS, SCENARIOS
from tools.suites.catalog import SLOW_TESTS, SUITES, InCi, Suite
from tools.suites.membership import problems
from tools.suites.schedule import CI_MINUTES
from tools.tree import ROOT

UNIT = Suite("unit", "", "pytest", CI_MINUTES - 10, InCi.ALWAYS, tests=("tests/unit",))


def test_every_test_of_this_repository_is_in_exactly_one_suite():
    assert list(problems(ROOT, SUITES)) == []


def test_each_test_that_make_test_leaves_out_is_in_the_command_of_a_suite_that_ci_can_choose():
    words = {word for suite in SUITES if suite.in_ci is not InCi.NEVER for word in suite.command.split()}
    assert SLOW_TESTS
    assert [path for path in SLOW_TESTS if path not in words] == []


def test_kubernetes_test_suites_together_run_every_scenario():
    commands = " ".join(suite.command for suite in SUITES if "tests.kubernetes" in suite.command)
    assert [part for part in PARTS if part not in commands] == []
    named = [name for part in PARTS.values() for names in getattr(part, "args", ()) for name in names.split()]
    named.append(MOVE)
    assert sorted(f"test_{name}.py" for name in named) == sorted(path.name for path in SCENARIOS.glob("test_*.py"))


@pytest.mark.parametrize(
    ("path", "other", "problem"),
    [
        ("tests/unit_new/test_a.py", None, "must be in exactly one suite, but is in none"),
        ("tests/unit/a/test_a.py", "tests/unit/a", "must be in exactly one suite, but is in unit and other"),
        ("tests/unit/a/__main__.py", None, "is run by no suite"),
        ("tests/unit/conftest.py", None, "hides tests from pytest; give them a suite of their own instead"),
    ],
)
def test_suite_catalog_check_reports_unassigned_duplicate_or_hidden_test(tmp_path, path, other, problem):
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).write_text("collect_ignore_glob = ['*']\n")
    suites = [UNIT, Suite("other", "", "pytest", 1, tests=(other,) if other else ())]
    assert list(problems(tmp_path, suites)) == [f"{path} {problem}"]


def test_only_too_slow_test_suites_are_excluded_from_ci(tmp_path):
    suites = [UNIT, Suite("short", "", "", 10, InCi.NEVER), Suite("long", "", "", 11)]
    assert list(problems(tmp_path, suites)) == [
        "suite short (10 min) fits into a CI run, so it must rotate",
        "suite long (11 min) is too long for a CI run; split it",
    ]
