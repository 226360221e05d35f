"""Tests that the scale benchmark reports a failed phase and keeps its measurements."""

import asyncio

import pytest

from bench.report import Figure
from bench.scale.phases import Figures, Phases, figure


async def divide(name: str, divisor: int) -> Figures:
    yield figure(f"{name}.before", "ms", 1)
    yield figure(f"{name}.after", "ms", 1 / divisor)


async def test_failed_benchmark_phase_keeps_its_results_and_next_phase_runs() -> None:
    figures = list[Figure]()
    phases = Phases(figures.append)
    assert not await phases.run("a", divide("a", 0))
    assert await phases.run("b", divide("b", 1))
    assert [each.name for each in figures] == ["scale.a.before", "scale.failed.a", "scale.b.before", "scale.b.after"]
    assert "ZeroDivisionError" in figures[1].note
    assert phases.failed == ["a"]


async def test_run_reports_last_figures_and_ends_when_memory_is_low(monkeypatch: pytest.MonkeyPatch) -> None:
    async def last() -> Figures:
        yield figure("rss.mb", "MB", 1)

    monkeypatch.setattr("bench.scale.phases.available_mb", iter((9000, 100)).__next__)
    names = list[str]()
    await Phases(lambda each: names.append(each.name)).within_memory(asyncio.sleep(3600), last())
    assert names == ["scale.failed.low_memory", "scale.rss.mb"]
