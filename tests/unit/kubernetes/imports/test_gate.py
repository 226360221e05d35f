"""New pods wait for the import of policies without a timeout, but not for the upgrade of agents."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import pytest

from cilia.runtime.errors import Refused
from cilia.store.replica import editions
from services.kubernetes.imports.gate import ImportGate
from services.kubernetes.imports.importer import Refusal
from services.kubernetes.imports.subsystem import Imports
from tests.fakes.clock import end, in_fake_time

KIND = "ClusterNetworkPolicy"
KEY = f"{KIND}//guard"
DAY_SECONDS = 86_400


@in_fake_time
async def test_pods_are_not_published_however_long_the_import_takes():
    imports, publish = SimpleNamespace(_caught_up=asyncio.Event()), AsyncMock()
    running = asyncio.ensure_future(Imports.after_policy_import(imports, publish)(Mock()))
    await asyncio.sleep(DAY_SECONDS)
    publish.assert_not_called()
    imports._caught_up.set()
    await running
    publish.assert_awaited_once()


@pytest.mark.parametrize(("older", "waits"), [("ipam (not running)", True), ("agent node1", False)])
@in_fake_time
async def test_new_kind_holds_pods_back_for_starting_components_but_not_for_older_agents(older, waits):
    with patch.object(editions, "_find_older", AsyncMock(return_value=[older])), pytest.raises(Refused) as refused:
        await editions.require_known_kinds(Mock(), Mock(is_recovering=False), (), [KEY])
    sources = Mock(reflectors={KIND: Mock()}, wait_listed=AsyncMock(return_value=[KEY]))
    refusals = {KEY: Refusal("{}", refused.value.problem, is_final=False)}
    gate = ImportGate(Mock(), sources, AsyncMock(stored={}), refusals)
    waiting = asyncio.ensure_future(gate.wait([KIND]))
    await asyncio.sleep(300)
    assert (not waiting.done(), older in "".join(gate.warnings)) == (waits, waits)
    await end(waiting)
