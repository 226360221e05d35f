"""Tests how agents spread their reconnects."""

import asyncio
import time

import pytest

from cilia.bus import BusConfig, open_bus
from cilia.bus.connection import FIRST_PAUSE_SECONDS, next_server
from cilia.bus.link import RECENT_SECONDS, Link, ReconnectSpread
from laboratory.wait import wait_until
from tests.unit.bus.test_payload import Known


def test_spread_grows_with_cluster_and_with_recent_handshakes() -> None:
    spread, seen = ReconnectSpread(), []
    for _ in range(6):
        seen.append(spread.seconds(5000, 0.0))
        spread.note_handshake(0.0)
    assert seen == [5, 10, 20, 40, 60, 60]
    assert spread.seconds(3, 0.0) < 0.05
    assert spread.seconds(5000, RECENT_SECONDS) == 5


def test_reconnect_delays_cover_whole_spread() -> None:
    delays = [next_server([Known("a", 0)], None, 10.0)[1] for _ in range(200)]
    assert min(delays) < 2 < 8 < max(delays) <= 10 + FIRST_PAUSE_SECONDS


async def test_first_connection_spreads_its_retries_but_not_its_first_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = []

    async def refuse(_link: Link, _server: object) -> None:
        attempts.append(time.monotonic())
        raise ConnectionRefusedError

    monkeypatch.setattr(Link, "_open_transport", refuse)
    monkeypatch.setattr("random.uniform", lambda _, high: high)
    async with open_bus(BusConfig(), cluster="test", name="agent.a") as bus:
        bus.known_nodes = 60_000
        await wait_until(lambda: attempts)
        await asyncio.sleep(10 * FIRST_PAUSE_SECONDS)
    assert len(attempts) == 1
