"""Tests the comparison of benchmarks between two source trees: the ratios, and which code runs."""

import os
import signal
import sys
import threading
import time
from pathlib import Path

import pytest

from bench import compare
from bench.compare import SCRIPTS, quotients, run_benchmark
from bench.report import report


def test_benchmark_comparison_computes_one_ratio_per_round() -> None:
    (figure,) = quotients([{"a.ms": 2.0}, {"a.ms": 3.0}, {"a.ms": 1.0}], [{"a.ms": 1.0}] * 3)
    assert (figure.name, figure.value, figure.low, figure.high, figure.n) == ("a.ms.former_ratio", 2.0, 1.0, 3.0, 3)


def test_benchmark_comparison_omits_ratio_if_one_source_tree_lacks_result() -> None:
    assert quotients([{"new": 1.0}], [{"old": 1.0}]) == []
    assert quotients([{"a": 1.0}], [{"a": 0.0}]) == []


def test_incomplete_benchmark_round_is_excluded_from_comparison() -> None:
    assert [figure.n for figure in quotients([{"a": 1.0}, {"a": 1.0}], [{"a": 1.0}])] == [1]


@pytest.mark.parametrize("name", SCRIPTS)
def test_every_benchmark_script_defines_its_results_variable(name: str) -> None:
    assert "figures" in compile(SCRIPTS[name], name, "exec").co_names


def test_benchmark_runs_in_its_own_source_tree(tmp_path: Path) -> None:
    (tmp_path / "bench").mkdir()
    (tmp_path / "bench/__init__.py").touch()
    figure = '{"name":"%s","value":7,"unit":"","low":7,"high":7,"n":1}'
    report = f"def report(figures, as_json):\n    print({figure!r} % figures)\n"
    (tmp_path / "bench/report.py").write_text(report)
    assert run_benchmark(tmp_path, "figures = 'here'") == {"here": 7}


def test_interrupted_benchmark_still_cleans_up(tmp_path: Path) -> None:
    """Only this process hears of the interruption, as from `timeout`."""
    begun, ended = tmp_path / "begun", tmp_path / "ended"
    script = f"""
import pathlib, time
try:
    pathlib.Path({str(begun)!r}).touch()
    time.sleep(60)
finally:
    pathlib.Path({str(ended)!r}).touch()
"""

    def interrupt() -> None:
        while not begun.exists():
            time.sleep(0.01)
        os.kill(os.getpid(), signal.SIGINT)

    former = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            run_benchmark(tmp_path, script)
    finally:
        signal.signal(signal.SIGINT, former)
    assert ended.exists()


def test_unknown_benchmark_error_lists_valid_names(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["compare", "HEAD", "speed"])
    with pytest.raises(SystemExit) as ended:
        compare.main()
    assert ended.value.code == 2
    assert "no benchmark 'speed'; there are programs, endpoint, resolution, policy" in capsys.readouterr().err


def test_benchmark_comparison_without_complete_round_prints_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    report(quotients([{"a": 1.0}], []), as_json=False)
    assert capsys.readouterr().out == ""
