"""Tests that the performance page and the README show the recorded benchmark results."""

import pytest
from msgspec.structs import replace

from bench.performance import record
from bench.performance.pages import fill, render
from bench.report import summarize

TIME = summarize("a.ms", "ms", [0.256, 1234, 20_000])


def test_the_generated_files_are_current():
    stale = [path.name for path, text in render().items() if path.read_text() != text]
    assert stale == [], "run python -m bench.performance.pages"


def test_a_figure_is_rounded_and_shown_with_its_unit_and_range():
    assert fill("{b:a.ms}; {b:a.ms range}", {"b": {"a.ms": TIME}}) == "1,230 ms; 1,230 ms (0.26 to 20,000)"


def test_a_computed_figure_is_marked():
    assert fill("{b:a.ms}", {"b": {"a.ms": replace(TIME, note="COMPUTED: x")}}) == "1,230 ms, *extrapolated*"


def test_a_missing_figure_is_named():
    with pytest.raises(LookupError, match=r"bench\.b have no figure 'a\.ms'"):
        fill("{b:a.ms}", {})


def test_a_failed_benchmark_keeps_its_previous_results(tmp_path, monkeypatch):
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    monkeypatch.setitem(record.BENCHMARKS, "absent", ())
    (tmp_path / "absent.jsonl").write_text("previous")
    assert not record.record("absent")
    assert (tmp_path / "absent.jsonl").read_text() == "previous"
