"""Tests the exponential backoff between retries."""

from hypothesis import given
from hypothesis import strategies as st

from cilia.runtime.concurrency.backoff import Backoff


def whole(_: float, most: float) -> float:
    return most


def test_backoff_delay_doubles_up_to_max() -> None:
    backoff = Backoff(0.1, 0.5, whole)
    assert [backoff.next_seconds() for _ in range(5)] == [0.1, 0.2, 0.4, 0.5, 0.5]


def test_backoff_resets_after_success() -> None:
    backoff = Backoff(1.0, 60.0, whole)
    backoff.next_seconds()
    assert backoff.next_seconds() == 2.0
    backoff.reset()
    assert backoff.next_seconds() == 1.0


@given(st.integers(0, 10_000))
def test_backoff_delay_never_exceeds_max(failures: int) -> None:
    backoff = Backoff(0.2, 10.0)
    backoff.failures = failures
    assert 0.1 <= backoff.next_seconds() <= 10.0


async def test_backoff_sleep_increments_failure_count() -> None:
    backoff = Backoff(0.001, 0.001)
    await backoff.sleep()
    assert backoff.failures == 1
