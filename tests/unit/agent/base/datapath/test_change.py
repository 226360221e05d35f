"""Tests the data plane's change counter with overlapping writers, and after a writer crashes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from services.agent.base.datapath.change import ChangeCounter, clear_in_progress_marks
from tests.unit.agent.maps import FakeObjects


class Setting:
    """The word, two of its writers, and what a program may believe."""

    def __init__(self) -> None:
        objects = FakeObjects()
        self.word = objects.array(maps.CHANGE)
        self.objects = objects.loaded
        self.writers = ChangeCounter(self.objects), ChangeCounter(self.objects)

    @property
    def under_way(self) -> int:
        return self.word.load_u32(0) & ChangePart.UNDER_WAY


def test_datapath_change_counter_shows_update_in_progress_across_all_writes() -> None:
    here = Setting()
    before = here.word.load_u32(0)
    with here.writers[0].under_way():
        assert here.under_way == 1
    assert here.under_way == 0
    assert here.word.load_u32(0) > before


def test_failed_map_update_does_not_leave_datapath_change_counter_in_progress() -> None:
    here = Setting()
    with pytest.raises(ValueError, match="no"), here.writers[0].under_way():
        raise ValueError("no")
    assert (here.under_way, here.word.load_u32(0)) == (0, ChangePart.DONE)


@given(st.lists(st.sampled_from(("begin 0", "begin 1", "end 0", "end 1", "note")), max_size=40))
def test_datapath_change_counter_never_repeats_earlier_value(steps: list[str]) -> None:
    here = Setting()
    changes: dict[str, list[object]] = {"0": [], "1": []}
    before: list[int] = []
    for step in steps:
        match step.split():
            case ["begin", who]:
                change = here.writers[int(who)].under_way()
                change.__enter__()
                changes[who].append(change)
            case ["end", who] if changes[who]:
                changes[who].pop().__exit__(None, None, None)  # type: ignore[attr-defined]
                assert here.word.load_u32(0) not in before
            case ["note"]:
                here.writers[0].invalidate()
                assert here.word.load_u32(0) not in before
        assert here.under_way == (len(changes["0"]) + len(changes["1"])) % ChangePart.DONE
        before.append(here.word.load_u32(0))


@pytest.mark.parametrize("left", [0, 1, 3, 0xFFFF_FFF1])
def test_agent_restart_after_interrupted_map_update_invalidates_cached_verdicts(left: int) -> None:
    here = Setting()
    here.word.store_u32(0, left)
    clear_in_progress_marks(here.objects)
    assert here.under_way == 0
    assert here.word.load_u32(0) not in (left, left & ~ChangePart.UNDER_WAY)
