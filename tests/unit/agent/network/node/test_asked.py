"""Tests caching of names from the control plane, and that flows are still reported when lookups
fail.
"""

from collections.abc import Mapping, Sequence

import pytest

from cilia.errors import Unavailable
from services.agent.network.node import asked as module
from services.agent.network.node.asked import FRESH_SECONDS, SILENCE_SECONDS, Asked
from tests.fakes.clock import in_fake_time


class Setting:
    def __init__(self) -> None:
        self.now = 0.0
        self.is_away = False
        self.truth = {1: "one", 2: "two"}
        self.questions: list[Sequence[int]] = []
        self.asked: Asked[int, str] = Asked("names", self.answer, lambda: self.now)

    async def answer(self, keys: Sequence[int]) -> Mapping[int, str]:
        self.questions.append(keys)
        if self.is_away:
            raise Unavailable("identity", "it is away")
        return {key: self.truth[key] for key in keys if key in self.truth}


@in_fake_time
async def test_flow_enrichment_does_not_refetch_cached_name_until_stale() -> None:
    setting = Setting()
    for _ in range(2):
        await setting.asked.learn([1, 3, 1])
    assert setting.questions == [[1, 3]]
    assert (setting.asked.get(1), setting.asked.get(3)) == ("one", None)
    setting.now = FRESH_SECONDS
    await setting.asked.learn([1])
    assert setting.questions[1:] == [[1]]


@in_fake_time
async def test_flow_enrichment_cache_keeps_name_of_deleted_object_until_replaced() -> None:
    setting = Setting()
    await setting.asked.learn([1])
    del setting.truth[1]
    setting.now = FRESH_SECONDS
    await setting.asked.learn([1])
    assert setting.asked.get(1) == "one"
    setting.truth[1] = "another"
    setting.now = 2 * FRESH_SECONDS
    await setting.asked.learn([1])
    assert setting.asked.get(1) == "another"


@in_fake_time
async def test_failed_flow_enrichment_lookup_pauses_further_lookups() -> None:
    setting = Setting()
    setting.is_away = True
    for _ in range(3):
        await setting.asked.learn([1])
    assert len(setting.questions) == 1
    setting.is_away, setting.now = False, SILENCE_SECONDS
    await setting.asked.learn([1])
    assert setting.asked.get(1) == "one"


def test_flow_enrichment_lookups_are_batched_and_cache_size_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "LIMIT", 10)
    monkeypatch.setattr(module, "AT_ONCE", 4)
    setting = Setting()

    @in_fake_time
    async def learn() -> None:
        await setting.asked.learn(range(3, 15))
        await setting.asked.learn([1])

    learn()
    assert [len(each) for each in setting.questions] == [4, 4, 4, 1]
    assert setting.asked.get(1) == "one"
    assert len(setting.asked) == 10


@in_fake_time
async def test_flow_enrichment_cache_expires_name_of_deleted_object() -> None:
    setting = Setting()
    await setting.asked.learn([1])
    setting.now, setting.truth = 2 * FRESH_SECONDS, {}
    await setting.asked.learn([1])
    assert setting.asked.get(1) is None
