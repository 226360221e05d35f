"""The socket's call ``monitor`` streams flows until its caller leaves."""

import json

import pytest

from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from services.agent.core.api.socket import MAX_UNREAD_BYTES, ApiSocket
from services.agent.core.flows.reader import FlowSignal
from tests.unit.agent.core.api.test_socket import caller
from tests.unit.agent.loops import running, until


def flow(kind, endpoint):
    return Flow(1, NodeName("n"), kind, FlowVerdict.DROPPED, "tcp", "10.0.0.1", "10.0.0.2", source_endpoint=endpoint)


@pytest.fixture
async def agent(tmp_path):
    path, sinks = tmp_path / "agent.sock", FlowSignal()
    async with running(ApiSocket(path, {}, sinks).run):
        await until(path.exists)
        yield path, sinks


async def test_flow_monitor_streams_only_matching_flows_until_client_disconnects(agent):
    path, sinks = agent
    async with caller(path) as (reader, writer):
        writer.write(b'{"call": "monitor", "arguments": {"kinds": ["drop"], "endpoint": "shop/web"}}\n')
        await until(lambda: bool(sinks))
        sinks.emit((), [flow(FlowKind.TRACE, "shop/web"), flow(FlowKind.DROP, "a/b"), flow(FlowKind.DROP, "shop/web")])
        first = json.loads(await reader.readline())
        assert (first["kind"], first["source_endpoint"], first["time_ns"]) == ("drop", "shop/web", 1)
    await until(lambda: not sinks)


async def test_flow_monitor_drops_flows_for_client_that_does_not_read(agent):
    path, sinks = agent
    async with caller(path) as (reader, writer):
        writer.write(b'{"call": "monitor"}\n')
        await until(lambda: bool(sinks))
        for _ in range(100):
            sinks.emit((), [flow(FlowKind.DROP, "x" * (MAX_UNREAD_BYTES // 10))])
        writer.write_eof()
        assert 10 <= (await reader.read()).count(b"\n") < 50


async def test_invalid_flow_monitor_filter_error_names_the_field(agent):
    async with caller(agent[0]) as (reader, writer):
        writer.write(b'{"call": "monitor", "arguments": {"kinds": 7}}\n')
        assert json.loads(await reader.readline())["problem"]["field"] == "kinds"
