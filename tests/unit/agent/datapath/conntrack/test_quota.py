"""Tests fair conntrack quotas per endpoint, and which established flows may be evicted."""

from hypothesis import given
from hypothesis import strategies as st

from services.agent.datapath.conntrack.quota import WHOLE, answered_share, fair_share

CAPACITY = 260_000
PARTS = st.integers(1, WHOLE)


def filled_within_quotas(greedy: int, part: int) -> list[int]:
    """Return what each holds if one after the other takes all that the programs let it have."""
    held: list[int] = []
    for _ in range(greedy):
        held.append(part * (CAPACITY - sum(held)) // (WHOLE + part))
    return held


@given(st.integers(1, 200), PARTS)
def test_who_came_first_keeps_answered_flows_however_many_fill_the_rest(greedy: int, part: int) -> None:
    held = filled_within_quotas(greedy, part)
    fair = fair_share(held, CAPACITY, part)
    assert max(held) <= answered_share(sum(held), fair, CAPACITY, part)


@given(PARTS)
def test_one_that_got_nearly_all_while_nothing_was_limited_keeps_what_one_may_hold(part: int) -> None:
    """The kernel makes room by the batch, so that the table is never found quite full."""
    held = [CAPACITY - 200, 10]
    fair = fair_share(held, CAPACITY, part)
    assert answered_share(sum(held), fair, CAPACITY, part) == part * CAPACITY // (WHOLE + part)


def test_many_that_filled_the_table_together_keep_a_fair_share_each() -> None:
    held = [CAPACITY // 10] * 10
    fair = fair_share(held, CAPACITY, 64)
    assert answered_share(sum(held), fair, CAPACITY, 64) == fair == 64 * CAPACITY // (WHOLE + 640)


def test_where_there_is_room_nobody_gives_anything_back() -> None:
    held = [CAPACITY // 2]
    assert answered_share(sum(held), fair_share(held, CAPACITY, 64), CAPACITY, 64) == CAPACITY
