"""The agent's cache of secrets, against scripted responses."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.json import encode

from cilia.contracts.layer7 import SecretRef
from cilia.contracts.secrets import Secret, SecretsBeacon, SecretsFetched
from cilia.contracts.subjects import Subjects
from cilia.runtime.errors import Unavailable
from laboratory.wait import wait_until
from services.agent.features.proxy.secrets import SecretCache
from tests.fakes.clock import end

OLD, NEW = SecretRef("a", "old"), SecretRef("a", "new")
KNOWN = {"a/old": {"x": b"1"}}
FETCHED = SecretsFetched(5, ((4, Secret("a/new", {"x": b"2"})),))


@pytest.fixture
async def rig():
    bus, changed = AsyncMock(subjects=Subjects("c"), connected=True), Mock()
    cache = SecretCache(bus, "n1", KNOWN, changed)
    task = asyncio.create_task(cache.run())
    yield cache, bus, changed
    await end(task)


async def test_agent_secret_cache_uses_nats_only_while_a_secret_is_needed(rig):
    cache, bus, _ = rig
    cache.set_wanted(())
    await asyncio.sleep(0)
    assert bus.mock_calls == []
    bus.call.return_value = FETCHED
    cache.set_wanted([NEW])
    await wait_until(cache.values)
    cache.set_wanted(())
    await wait_until(lambda: bus.unsubscribe.called)
    assert (cache.values(), bus.call.call_count) == ({}, 1)


async def test_agent_keeps_cached_secrets_during_nats_outage(rig):
    cache, bus, changed = rig
    bus.connected, bus.call.side_effect = False, Unavailable("bus", "down")
    cache.set_wanted([OLD, NEW])
    await wait_until(lambda: changed.called)
    assert cache.are_settled([OLD, NEW])
    assert (cache.values(), cache.unfetched()) == (KNOWN, {"a/new": {}})
    assert cache.problems() == ("secret a/new could not be fetched: bus is unavailable: down",)


async def test_secret_denied_by_lagging_replica_is_requested_again(rig):
    cache, bus, changed = rig
    bus.call.side_effect = [SecretsFetched(5, denied=("a/new",)), FETCHED]
    cache.set_wanted([NEW])
    await wait_until(lambda: cache.are_settled([NEW]))
    assert (cache.values(), changed.call_count) == ({"a/new": {"x": b"2"}}, 1)


async def test_agent_refetches_secrets_only_when_announced_version_changes(rig):
    cache, bus, _ = rig
    bus.call.side_effect = [FETCHED, SecretsFetched(9, missing=("a/new",))]
    cache.set_wanted([NEW])
    await wait_until(cache.values)
    for version, requests in ((5, 1), (9, 2)):
        await bus.subscribe.call_args.args[1](SimpleNamespace(data=encode(SecretsBeacon(version))))
        await asyncio.sleep(0)
        assert bus.call.call_count == requests
    assert (cache.values(), bus.call.call_args.args[1].known) == ({}, {"a/new": 4})
