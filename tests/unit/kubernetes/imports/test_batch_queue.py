"""Tests how the Kubernetes importer batches changed keys and schedules retries."""

import asyncio

import pytest

from services.kubernetes.imports.batch_queue import MAX_BACKOFF_SECONDS, BatchQueue
from tests.fakes.clock import in_fake_time, now


@in_fake_time
async def test_kubernetes_importer_retries_failing_objects_in_batches_with_capped_backoff() -> None:
    rounds, taken = BatchQueue(10), []
    rounds.retry("a")
    for number in range(20):
        taken.append((await rounds.take(), now()))
        await asyncio.sleep(0.13)
        for key in taken[-1][0] + ["b"] * (number == 2):
            rounds.retry(key)
    assert taken[-1][0] == ["a", "b"]
    assert taken[-1][1] - taken[-2][1] == pytest.approx(MAX_BACKOFF_SECONDS, abs=0.01)


@in_fake_time
async def test_kubernetes_importer_retries_do_not_starve_newly_changed_objects() -> None:
    rounds = BatchQueue(2)
    for key in "abcde":
        rounds.retry(key)
    rounds.forget("e")
    await asyncio.sleep(1)
    rounds.add("new")
    rounds.add("new")
    assert [await rounds.take(), await rounds.take()] == [["new", "a", "b"], ["c", "d"]]
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(rounds.take(), 100)
