"""Tests caching of names from the control plane, and that flows are still reported when lookups
fail.
"""

from collections.abc import Mapping, Sequence

import pytest

from cilia.runtime.errors import Unavailable
from services.agent.core.node import lookup_cache as module
from services.agent.core.node.lookup_cache import SILENCE_SECONDS, TTL_SECONDS, LookupCache
from tests.fakes.clock import in_fake_time


class Setting:
    def __init__(self) -> None:
        self.now = 0.0
        self.is_away = False
        self.truth = {1: "one", 2: "two"}
        self.questions: list[Sequence[int]] = []
        self.asked: LookupCache[int, str] = LookupCache("names", self.answer, lambda: self.now)

    async def answer(self, keys: Sequence[int]) -> Mapping[int, str]:
        self.questions.append(keys)
        if self.is_away:
            raise Unavailable("identity", "it is away")
        return {key: self.truth[key] for key in keys if key in self.truth}


@in_fake_time
async def test_flow_enrichment_does_not_refetch_cached_name_until_stale() -> None:
    setting = Setting()
    for _ in range(2):
        await setting.asked.fetch_missing([1, 3, 1])
    assert setting.questions == [[1, 3]]
    assert (setting.asked.get(1), setting.asked.get(3)) == ("one", None)
    setting.now = TTL_SECONDS
    await setting.asked.fetch_missing([1])
    assert setting.questions[1:] == [[1]]


@in_fake_time
async def test_flow_enrichment_cache_keeps_name_of_deleted_object_until_replaced() -> None:
    setting = Setting()
    await setting.asked.fetch_missing([1])
    del setting.truth[1]
    setting.now = TTL_SECONDS
    await setting.asked.fetch_missing([1])
    assert setting.asked.get(1) == "one"
    setting.truth[1] = "another"
    setting.now = 2 * TTL_SECONDS
    await setting.asked.fetch_missing([1])
    assert setting.asked.get(1) == "another"


@in_fake_time
async def test_failed_flow_enrichment_lookup_pauses_further_lookups() -> None:
    setting = Setting()
    setting.is_away = True
    for _ in range(3):
        await setting.asked.fetch_missing([1])
    assert len(setting.questions) == 1
    setting.is_away, setting.now = False, SILENCE_SECONDS
    await setting.asked.fetch_missing([1])
    assert setting.asked.get(1) == "one"


def test_flow_enrichment_lookups_are_batched_and_cache_size_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "MAX_ENTRIES", 10)
    monkeypatch.setattr(module, "BATCH_SIZE", 4)
    setting = Setting()

    @in_fake_time
    async def learn() -> None:
        await setting.asked.fetch_missing(range(3, 15))
        await setting.asked.fetch_missing([1])

    learn()
    assert [len(each) for each in setting.questions] == [4, 4, 4, 1]
    assert setting.asked.get(1) == "one"
    assert len(setting.asked) == 10


@in_fake_time
async def test_flow_enrichment_cache_expires_name_of_deleted_object() -> None:
    setting = Setting()
    await setting.asked.fetch_missing([1])
    setting.now, setting.truth = 2 * TTL_SECONDS, {}
    await setting.asked.fetch_missing([1])
    assert setting.asked.get(1) is None
