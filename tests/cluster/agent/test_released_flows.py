"""Tests that an agent still serves flows as release 12a859c did: on NATS and through
``monitor``.
"""

import asyncio
import json

import pytest

from laboratory.wait import wait_until
from tests.cluster.agent.test_agent import answered, ping

pytestmark = pytest.mark.cluster


async def test_agent_delivers_flow_events_to_nats_and_monitor_clients(node):
    await node.start(flows="true")
    web, db = await node.add_pod("web"), await node.add_pod("db")
    bus, published = node.owners.bus, []

    async def deliver(message):
        published.extend(json.loads(message.data)["flows"])

    await bus.subscribe("cilia.v1.test.flow.node1", deliver)
    await bus.flush()
    reader, writer = await asyncio.open_unix_connection(node.socket)
    try:
        writer.write(b'{"call": "monitor", "arguments": {"endpoint": "default/web"}}\n')
        await node.call("status")  # the agent has read the line by now
        assert answered(ping(web, db, "-c1", "-W5")) == 1
        flow = json.loads(await asyncio.wait_for(reader.readline(), 30))
    finally:
        writer.close()
        await writer.wait_closed()
    assert (flow["source_endpoint"], flow["destination_endpoint"]) == ("default/web", "default/db")
    await wait_until(lambda: flow in published)
