"""Promotion: by what a pod sends between two looks, and in spite of refusals."""

import errno
from collections.abc import Callable
from typing import Any

import pytest

from services.agent.loader import promotion as module
from services.agent.loader.promotion import BUSY_PACKETS, busy_devices, promote_busy_pods
from tests.unit.agent.loops import running, until


def test_a_pod_is_busy_by_what_it_sent_since_the_look_before() -> None:
    before = {1: 5, 2: 5, 3: 9 * BUSY_PACKETS, 4: 0}
    after = {1: 5 + BUSY_PACKETS, 2: 4 + BUSY_PACKETS, 3: 9 * BUSY_PACKETS, 5: 9 * BUSY_PACKETS}
    assert busy_devices(before, after) == [1]


class Refusing:
    """One busy pod, whose first link the kernel refuses."""

    def __init__(self) -> None:
        self.sent = self.tries = 0
        self.is_promoted = False

    def count_sent(self) -> dict[int, int]:
        self.sent += BUSY_PACKETS
        return {7: self.sent}

    def promote(self, device: int) -> None:
        self.tries += 1
        if self.tries == 1:
            raise OSError(errno.ENOMEM, f"no link for {device}")
        self.is_promoted = True


async def test_a_refusal_is_said_and_the_next_look_tries_again(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def here(function: Callable[..., Any], *arguments: int) -> Any:
        return function(*arguments)

    monkeypatch.setattr(module, "LOOK_SECONDS", 0.0)
    promoter = Refusing()
    async with running(lambda: promote_busy_pods(promoter, here)):
        await until(lambda: promoter.is_promoted)
    assert "no link for 7" in caplog.text
