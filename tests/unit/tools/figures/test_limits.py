"""Tests that each violated limit of the code metrics is reported with its name and location."""

import pytest

from tests.unit.tools.figures.trees import numbered, python
from tools.figures.figures import measure_sources
from tools.figures.limits import LARGE_FILE, MAX_FUNCTION_LINES, MEDIAN_FILE, faults
from tools.tree import Source


def found(*sources: Source) -> list[str]:
    return list(faults(measure_sources(sources)))


def test_empty_source_tree_violates_no_code_metric_limit() -> None:
    assert found() == []


def function(lines: int) -> str:
    return "def long():\n" + numbered(lines - 1, "    call")


def test_function_length_check_accepts_function_exactly_at_limit() -> None:
    (fault,) = found(python(function(MAX_FUNCTION_LINES + 1)))
    assert fault == f"cilia/one.py:1: long has {MAX_FUNCTION_LINES + 1} lines, more than {MAX_FUNCTION_LINES}"
    assert found(python(function(MAX_FUNCTION_LINES))) == []


def test_source_file_size_limits_apply_to_median_and_95th_percentile() -> None:
    small = [Source(f"tests/a{number}.py", "x()\n") for number in range(19)]
    assert found(*small, Source("tests/b.py", numbered(LARGE_FILE + 1))) == []
    (fault,) = found(*small[:18], Source("tests/b.py", numbered(LARGE_FILE + 1)))
    assert fault == f"95% of the test files have up to {LARGE_FILE + 1} lines, more than {LARGE_FILE}"


@pytest.mark.parametrize("path", ["tests/a.py", "laboratory/a.py"])
def test_median_file_size_is_checked_for_tests_and_source(path: str) -> None:
    assert found(Source(path, numbered(MEDIAN_FILE))) == []
    (fault,) = found(Source(path, numbered(MEDIAN_FILE + 1)))
    assert f"files have up to {MEDIAN_FILE + 1} lines" in fault


def test_code_metrics_check_allows_more_source_lines_than_test_lines() -> None:
    assert found(Source("cilia/a.py", "x()\n" * 4), Source("tests/a.py", "y()\n" * 3)) == []


def test_duplicate_code_report_names_both_locations() -> None:
    (fault,) = found(Source("bench/a.py", numbered(11)), Source("tests/a.py", "first()\n" + numbered(11)))
    assert fault == "bench/a.py:1: and tests/a.py:2 share 11 lines of code, more than 10"


def test_code_metrics_check_accepts_any_first_word_in_docstring() -> None:
    assert found(python('"""Whether it is on."""\nSIZE = 1\n"""In bytes."""\n', "bench/a.py")) == []


def test_overlong_comment_is_reported_with_line() -> None:
    assert found(Source("bench/a.py", "x = 1\n# " + "y" * 99 + "\n")) == ["bench/a.py:2: prose beyond column 100"]


def test_import_cycle_is_reported() -> None:
    sources = Source("cilia/a.py", "import cilia.b\n"), Source("cilia/b.py", "import cilia.a\n")
    assert found(*sources) == ["modules import each other: cilia.a, cilia.b"]
