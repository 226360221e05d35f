"""Tests how a source tree's code metrics are computed from its files."""

from pathlib import Path

import pytest

from tests.unit.tools.figures.trees import c, numbered, python
from tools.figures.__main__ import narrowed
from tools.figures.figures import measure, measure_sources
from tools.figures.passages import Kind
from tools.figures.ratio import Area
from tools.tree import Source

TREE = [
    python('"""Bus."""\nimport cilia.calls\n', "cilia/bus.py"),
    python(
        '"""What calls are."""\n\n\ndef call():\n    try:\n        pass\n    except Exception:\n        pass\n',
        "cilia/calls.py",
    ),
    python("", "cilia/__init__.py"),
    c("/* Of nobody. */\nint a;\n"),
    python('"""Tests."""\nfrom cilia.bus import Bus\n', "tests/unit/test_bus.py"),
    python("try:\n    pass\nexcept Exception:\n    pass\n", "tests/unit/test_calls.py"),
]


def test_code_metrics_count_non_empty_source_and_test_files_separately() -> None:
    figures = measure_sources(TREE)
    assert figures.files == {"cilia/bus.py": 2, "cilia/calls.py": 8, "bpf/lib/one.h": 2}
    assert figures.test_files == {"tests/unit/test_bus.py": 2, "tests/unit/test_calls.py": 4}


def test_code_metrics_count_docstrings_and_comments_separately() -> None:
    figures = measure_sources(TREE)
    assert dict(figures.passages) == {Kind.DOCSTRING: 3, Kind.COMMENT: 1}


def test_code_metrics_count_broad_exception_handlers_only_outside_tests() -> None:
    assert measure_sources(TREE).broad_handlers == 1


def test_code_metrics_line_counts_per_source_area_sum_to_total() -> None:
    figures = measure_sources(TREE)
    assert figures.lines[Area.LIBRARY].source_filled == 8
    assert figures.lines[Area.DATAPATH].source_filled == 2
    assert (figures.total.source_filled, figures.total.tests_filled) == (10, 6)


def test_code_metrics_count_modules_per_package() -> None:
    assert dict(measure_sources(TREE).packages) == {"cilia": 2}


def test_code_metrics_are_independent_of_file_order() -> None:
    one, other = measure_sources(TREE), measure_sources(TREE[::-1])
    assert (one.files, one.lines, one.cycles, one.total) == (other.files, other.lines, other.cycles, other.total)


def test_code_metrics_count_lines_of_files_in_plain_directory(tmp_path: Path) -> None:
    (tmp_path / "cilia").mkdir()
    (tmp_path / "cilia/one.py").write_text(numbered(3))
    figures = measure(tmp_path)
    assert figures.files == {"cilia/one.py": 3}
    assert figures.contracts is None


@pytest.mark.parametrize(
    ("paths", "kept"),
    [
        ([], ["cilia/a.py:1: x", "bpf/b.h:2: y"]),
        (["bpf"], ["bpf/b.h:2: y"]),
        (["tests", "cilia/a"], ["cilia/a.py:1: x"]),
    ],
)
def test_code_metrics_violations_are_filtered_by_given_paths(paths: list[str], kept: list[str]) -> None:
    assert narrowed(["cilia/a.py:1: x", "bpf/b.h:2: y"], paths) == kept


def test_code_metrics_report_files_with_syntax_errors() -> None:
    with pytest.raises(SyntaxError) as problem:
        measure_sources([Source("cilia/bad.py", "def (:\n")])
    assert problem.value.filename == "cilia/bad.py"
