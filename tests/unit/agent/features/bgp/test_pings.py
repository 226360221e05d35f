"""Tests when missed pings count as a dead BGP router."""

from unittest.mock import AsyncMock

import pytest

from services.agent.features.bgp import monitor


@pytest.mark.parametrize(
    ("replies", "hold_seconds", "is_reported"),
    [("+---", 900, True), ("+--", 900, False), ("----", 900, False), ("+---+", 900, False), ("+---", 0, False)],
)
async def test_router_is_reported_only_if_it_stops_replying(monkeypatch, replies, hold_seconds, is_reported):
    monkeypatch.setattr(monitor, "_ping", AsyncMock(side_effect=[each == "+" for each in replies]))
    routers = monitor.RouterPings()
    for _ in replies:
        await routers.run_round({"192.0.2.1": hold_seconds})
    assert bool(routers.describe("192.0.2.1")) is is_reported
