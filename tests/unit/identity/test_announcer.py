"""Announcements of changed pods are prompt for reused addresses, and bounded otherwise."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
from msgspec.structs import replace

from cilia.contracts.identity_service import PodsChanged
from cilia.contracts.tables import Endpoint
from services.identity.address_history import MAX_CHANGED, MAX_REUSED, AddressHistory
from services.identity.announcer import announce_changes
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.loops import running
from tests.unit.agent.scripted_bus import ScriptedBus

OLD, NEW = (Endpoint("node1", number, 300, "10.1.0.2") for number in (1, 2))
EVERYTHING = PodsChanged((), everything=True)


async def sent_within(bus, seconds):
    bus.published.clear()
    await asyncio.sleep(seconds)
    return [msgspec.json.decode(payload, type=PodsChanged) for _, payload in bus.published]


@asynccontextmanager
async def announcing():
    bus, history, loaded = ScriptedBus(), AddressHistory(now), asyncio.Event()
    async with running(lambda: announce_changes(bus, history, loaded)):
        loaded.set()
        assert await sent_within(bus, 0.1) == [EVERYTHING]
        yield bus, history


@in_fake_time
async def test_pod_ip_reuse_is_announced_immediately_while_deletions_are_batched():
    async with announcing() as (bus, history):
        history.record_change("a", OLD, None)
        assert await sent_within(bus, 0.1) == []
        history.record_change("a", None, NEW)
        assert await sent_within(bus, 0.001) == [PodsChanged(("a",))]
        history.record_change("a", NEW, replace(NEW, owner="Job/a"))
        history.record_change("unused", None, NEW)
        assert await sent_within(bus, 600) == [PodsChanged(("a",))]
        assert len([*history.previous("a")]) == 1


@in_fake_time
async def test_mass_pod_changes_are_announced_in_one_bounded_message():
    async with announcing() as (bus, history):
        for before, after, expected in ((OLD, None, (MAX_CHANGED, False)), (None, NEW, (MAX_REUSED, True))):
            for address in range(2000):
                history.record_change(str(address), before, after)
            assert [(len(each.addresses), each.everything) for each in await sent_within(bus, 5)] == [expected]
