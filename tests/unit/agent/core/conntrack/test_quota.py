"""Tests fair conntrack quotas per endpoint, and which established flows may be evicted."""

from hypothesis import given
from hypothesis import strategies as st

from services.agent.core.conntrack.quota import FRACTION_DENOMINATOR, established_limit, fair_share

CAPACITY = 260_000
PARTS = st.integers(1, FRACTION_DENOMINATOR)


def filled_within_quotas(greedy: int, part: int) -> list[int]:
    """Return what each holds if one after the other takes all that the programs let it have."""
    held: list[int] = []
    for _ in range(greedy):
        held.append(part * (CAPACITY - sum(held)) // (FRACTION_DENOMINATOR + part))
    return held


@given(st.integers(1, 200), PARTS)
def test_established_flows_are_kept_when_later_endpoints_fill_conntrack(greedy: int, part: int) -> None:
    held = filled_within_quotas(greedy, part)
    fair = fair_share(held, CAPACITY, part)
    assert max(held) <= established_limit(sum(held), fair, CAPACITY, part)


@given(PARTS)
def test_endpoint_that_filled_conntrack_without_quota_is_trimmed_to_max_quota(part: int) -> None:
    """The kernel makes room by the batch, so that the table is never found quite full."""
    held = [CAPACITY - 200, 10]
    fair = fair_share(held, CAPACITY, part)
    assert established_limit(sum(held), fair, CAPACITY, part) == part * CAPACITY // (FRACTION_DENOMINATOR + part)


def test_endpoints_that_filled_conntrack_together_each_keep_fair_share() -> None:
    held = [CAPACITY // 10] * 10
    fair = fair_share(held, CAPACITY, 64)
    assert established_limit(sum(held), fair, CAPACITY, 64) == fair == 64 * CAPACITY // (FRACTION_DENOMINATOR + 640)


def test_established_flows_are_not_evicted_without_conntrack_pressure() -> None:
    held = [CAPACITY // 2]
    assert established_limit(sum(held), fair_share(held, CAPACITY, 64), CAPACITY, 64) == CAPACITY
