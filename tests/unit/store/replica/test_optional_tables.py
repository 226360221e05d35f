"""Tables that a release adds are published only once NATS permits their subjects."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from cilia.flows.relay.live import in_background
from cilia.runtime.concurrency.notify import Broadcast
from cilia.store.replica.optional_tables import RETRY_SECONDS, OptionalTables
from tests.fakes.clock import in_fake_time


@in_fake_time
async def test_refused_tables_are_retried_only_while_needed_and_published_once_permitted():
    bus, loop, users = Mock(may_subscribe=AsyncMock(return_value=False)), AsyncMock(), []
    publisher = Mock(loops=lambda: {"snapshots": loop})
    tables = OptionalTables(bus, publisher)
    async with in_background(tables.run(SimpleNamespace(leading=True, changed=Broadcast()), lambda: bool(users))):
        await asyncio.sleep(10 * RETRY_SECONDS)
        assert (tables.is_refused, bus.may_subscribe.await_count, loop.called) == (True, 1, False)
        users.append("an object of the new kind")
        bus.may_subscribe.return_value = True
        await asyncio.sleep(2 * RETRY_SECONDS)
        assert (tables.is_refused, loop.called, publisher.lead.called) == (False, True, True)
