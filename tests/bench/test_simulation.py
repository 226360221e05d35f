"""Tests the command that runs the simulation with many seeds, and its report of a failing seed."""

import pytest

from bench import simulation
from laboratory.simulation.world.history import Act
from laboratory.simulation.world.simulation import Outcome, Trace


def outcome(failure: str = "") -> Outcome:
    trace = Trace()
    trace.add(1, "node1", "is gone")
    return Outcome(failure, trace, 3600.0, 10, 10)


def test_failing_simulation_seed_is_reported_with_minimized_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    def simulate(_seed: int, history: list[Act], **_: float) -> Outcome:
        return outcome("w1 is cut" if any(act.name == "kill" for act in history) else "")

    monkeypatch.setattr(simulation, "simulate", simulate)
    history = tuple(Act(float(at), name) for at, name in enumerate(("fill", "kill", "clear")))
    told = simulation.explain(7, outcome("w1 is cut"), history)
    assert told.startswith("seed 7, made short: w1 is cut\n1.000 kill\n")
    assert "node1: is gone" in told


def test_simulation_seed_replay_shows_history_and_trace(capsys: pytest.CaptureFixture[str]) -> None:
    assert simulation.replay(3, 0.05) == 0
    printed = capsys.readouterr().out
    assert "pod node" in printed
    assert "checksum" in printed
    assert printed.endswith("all held\n")


def test_simulation_starts_no_new_run_after_time_limit() -> None:
    figures = {figure.name: figure.value for figure in simulation.measure(range(5), 1.0, limit_seconds=0.0)}
    assert (figures["simulation.seeds"], figures["simulation.failures"]) == (0, 0)
