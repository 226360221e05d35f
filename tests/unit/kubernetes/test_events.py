"""Tests that Kubernetes Events are rate-limited, and not repeated after a leader change."""

import asyncio

from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.resources import PODS
from services.kubernetes.api.writer import Writer
from services.kubernetes.events import MAX_WAITING, Events
from tests.fakes.clock import end

WEB = Metadata("w" * 253, "shop", "uid")


async def test_new_leader_does_not_repeat_kubernetes_events(api: FakeApiServer) -> None:
    api.refuse("create", "events", 403)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        for occasions, sent in (((0, 1, 1), 2), ((1, 2), 4)):
            events = Events(Writer(client, lambda: True), per_second=1000)
            for occasion in occasions:
                events.warn(PODS, WEB, "Refused", f"generation {occasion}", occasion=occasion)
            running = asyncio.create_task(events.run())
            await wait_until(lambda: len(api.writes) == sent and len(api.all("Event")) == sent // 2)  # noqa: B023
            await end(running)
    assert sorted(each["message"] for each in api.all("Event").values()) == ["generation 1", "generation 2"]
    assert all(len(each["metadata"]["name"]) <= 253 for each in api.all("Event").values())


async def test_kubernetes_events_over_rate_limit_are_dropped_and_counted(api: FakeApiServer) -> None:
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        events = Events(Writer(client, lambda: True))
        for occasion in range(MAX_WAITING + 7):
            events.warn(PODS, WEB, "Denied", "", occasion=occasion)
    assert events.dropped == 7
