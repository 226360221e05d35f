"""Tests that writes of several HTTP/2 frames respect the client's window."""

import asyncio

import pytest
from grpclib.client import Channel, UnaryStreamMethod
from grpclib.config import Configuration

from cilia.flows.hubble.flows import Response
from cilia.flows.hubble.schema import message_class
from cilia.flows.hubble.transport import GrpcServer
from cilia.flows.relay.live import in_background


@pytest.mark.parametrize("window", [65_535, 1 << 22])
async def test_large_batches_arrive_whole_on_streams_that_share_a_connection(tmp_path, window):
    sent, request = [Response(node_name=str(n) * 1000) for n in range(200)], message_class("observer.GetFlowsRequest")

    async def respond(_):
        yield sent
        yield sent

    server, path = GrpcServer({"observer.Observer": {"GetFlows": respond}}), tmp_path / "api"
    config = Configuration(http2_connection_window_size=window, http2_stream_window_size=window)
    async with in_background(server.serve_unix(path)), Channel(path=str(path), config=config) as channel:
        call = UnaryStreamMethod(channel, "/observer.Observer/GetFlows", request, Response)
        assert await asyncio.gather(call(request()), call(request())) == [sent * 2] * 2
