"""Tests changing the data plane's settings under traffic."""

import asyncio

import pytest

from tests.cluster.agent.node import Node, monitor
from tests.cluster.agent.test_agent import answered, ping, programs_of

pytestmark = pytest.mark.cluster


async def test_flow_event_settings_change_without_packet_loss(node: Node) -> None:
    await node.start(trace_seconds=0, drift_seconds=0.5)
    web, db = await node.add_pod("web"), await node.add_pod("db")
    before, process = programs_of(node), ping(web, db, "-c400", "-i0.01", "-W1")
    async with monitor(node, "trace") as traces:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await traces.readline()
        changed = await node.call("settings-set", changes={"trace_seconds": "0.1", "event_limit": "1000"})
        assert {"trace_seconds", "event_limit"} <= {each["name"] for each in changed["settings"] if each["source"]}
        later = ping(web, db, "-c30", "-i0.01", "-W1")  # loading the programs can outlast the first
        assert await asyncio.to_thread(answered, later) == 30
        async with asyncio.timeout(30):
            assert await traces.readline()
    assert await asyncio.to_thread(answered, process) == 400
    assert set(programs_of(node)).isdisjoint(before)
    (drift,) = (loop for loop in (await node.call("status"))["loops"] if loop["name"] == "drift")
    assert drift["failures"] == 0, "what the agent changes itself is no drift"


async def test_invalid_datapath_setting_change_is_rejected_without_effect(node: Node) -> None:
    await node.start()
    before = programs_of(node)
    for changes, field in (
        ({"event_limit": "-1"}, "event_limit"),
        ({"event_limit": "9", "conntrack_sweep_seconds": "0"}, "conntrack_sweep_seconds"),
        ({"event_limit": "9", "node": "node2"}, "node"),
    ):
        refused = await node.call("settings-set", changes=changes)
        assert (refused["code"], refused["field"]) == ("invalid", field)
    shown = {each["name"]: each["value"] for each in (await node.call("settings-get"))["settings"]}
    assert (shown["event_limit"], shown["node"]) == ("500", "node1")
    assert programs_of(node) == before
