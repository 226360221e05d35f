"""Tests simulation scenarios: their text format, deterministic generation, and shrinking after a
failure.
"""

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from laboratory.simulation.world.draw import FAULTS, draw
from laboratory.simulation.world.history import as_text, parse
from laboratory.simulation.world.shrink import shrink


def test_a_drawn_history_is_read_as_it_was_written() -> None:
    text = as_text(draw(7, 10, 3, 2))
    assert as_text(parse(text)) == text
    assert text == as_text(draw(7, 10, 3, 2))
    assert text != as_text(draw(8, 10, 3, 2))


def test_remarks_and_empty_lines_say_nothing() -> None:
    assert as_text(parse("\n# all\n2 freeze policy-1  # the leader\n")) == "2.000 freeze policy-1"


def test_every_kind_of_fault_comes_in_some_history() -> None:
    seen = {act.name for seed in range(60) for act in draw(seed, 10, 3, 2)}
    assert {*FAULTS, "expose", "withdraw"} <= seen


@given(st.sets(st.integers(0, 30), min_size=1, max_size=4), st.integers(31, 60))
def test_what_is_not_needed_goes(needed: set[int], length: int) -> None:
    def fails(lines: Sequence[int]) -> bool:
        return needed <= set(lines)

    assert shrink(range(length), fails, 10_000) == sorted(needed)


def test_shrinking_ends_with_its_tries() -> None:
    assert len(shrink(range(100), lambda lines: len(lines) > 3, 2)) > 4
