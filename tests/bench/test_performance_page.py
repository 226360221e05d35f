"""Tests that the performance page and the README show the recorded benchmark results."""

import pytest
from msgspec.structs import replace

from bench.performance import record
from bench.performance.pages import fill, render
from bench.report import summarize

TIME = summarize("a.ms", "ms", [0.256, 1234, 20_000])


def test_generated_performance_pages_are_up_to_date():
    stale = [path.name for path, text in render().items() if path.read_text() != text]
    assert stale == [], "run python -m bench.performance.pages"


def test_benchmark_result_is_shown_rounded_with_unit_and_range():
    assert fill("{b:a.ms}; {b:a.ms range}", {"b": {"a.ms": TIME}}) == "1,230 ms; 1,230 ms (0.26 to 20,000)"


def test_performance_page_labels_extrapolated_results():
    assert fill("{b:a.ms}", {"b": {"a.ms": replace(TIME, note="COMPUTED: x")}}) == "1,230 ms, *extrapolated*"


def test_performance_page_rendering_error_names_missing_result():
    with pytest.raises(LookupError, match=r"bench\.b have no figure 'a\.ms'"):
        fill("{b:a.ms}", {})


def test_a_failed_benchmark_keeps_its_previous_results(tmp_path, monkeypatch):
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    monkeypatch.setitem(record.BENCHMARKS, "absent", ())
    (tmp_path / "absent.jsonl").write_text("previous")
    assert not record.record("absent")
    assert (tmp_path / "absent.jsonl").read_text() == "previous"
