"""Tests simulation scenarios: their text format, deterministic generation, and shrinking after a
failure.
"""

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from bench.simulation import QUICK_MINUTES, QUICK_SEEDS
from laboratory.simulation.world.acts import Acts
from laboratory.simulation.world.draw import draw
from laboratory.simulation.world.faults import OFFLINE, Faults
from laboratory.simulation.world.history import as_text, parse
from laboratory.simulation.world.shrink import shrink


def test_generated_simulation_scenario_round_trips_through_text() -> None:
    text = as_text(draw(7, 10, 3, 2))
    assert as_text(parse(text)) == text
    assert text == as_text(draw(7, 10, 3, 2))
    assert text != as_text(draw(8, 10, 3, 2))


def test_simulation_scenario_parser_ignores_comments_and_blank_lines() -> None:
    assert as_text(parse("\n# all\n2 freeze policy-1  # the leader\n")) == "2.000 freeze policy-1"


def test_quick_simulation_run_covers_every_fault_and_user_action() -> None:
    acts = [act for seed in range(QUICK_SEEDS) for act in draw(seed, QUICK_MINUTES, 3, 2)]
    methods = {name for name in (*vars(Acts), *vars(Faults)) if not name.startswith("_")}
    assert {act.name for act in acts} == {*methods, "native"}
    assert {act.name for act in acts if OFFLINE in act.words} == {"wipe", "restore"}


def test_simulation_scenario_contains_only_selected_faults() -> None:
    faults = [act for act in draw(1, 10, 3, 2, ["dead-agent"]) if hasattr(Faults, act.name)]
    assert {(act.name, act.words[0][:4]) for act in faults} == {("kill", "node"), ("start", "node")}


@given(st.sets(st.integers(0, 30), min_size=1, max_size=4), st.integers(31, 60))
def test_minimizing_failed_simulation_scenario_removes_unneeded_steps(needed: set[int], length: int) -> None:
    def fails(lines: Sequence[int]) -> bool:
        return needed <= set(lines)

    assert shrink(range(length), fails, 10_000) == sorted(needed)


def test_minimizing_failed_simulation_scenario_stops_at_attempt_limit() -> None:
    assert len(shrink(range(100), lambda lines: len(lines) > 3, 2)) > 4
