"""A Hubble API client that decodes and counts flows. It uses grpclib because grpcio is too slow."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from grpclib.client import Channel, UnaryStreamMethod, UnaryUnaryMethod

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.flows.hubble.schema import message_class
from cilia.flows.relay.live import in_background
from laboratory.wait import block_until

PACKET_TYPES: Final = (1, 4)
"""Drops and traces. A packet counts once, although its policy verdicts are further messages."""


@dataclass
class ReceivedCounts:
    """Counts so far."""

    flows: int = 0
    lost: int = 0
    messages: int = 0

    def add(self, response: Any) -> None:
        """Count a GetFlowsResponse."""
        self.messages += 1
        self.flows += response.flow.event_type.type in PACKET_TYPES
        self.lost += response.lost_events.num_events_lost


def subscribed(cluster: LocalCluster, **filters: Any) -> AbstractContextManager[ReceivedCounts]:
    """Follow flows for the block, in a thread; ``filters`` are fields of one FlowFilter."""
    return _following(cluster, {"whitelist": [filters]}, _read_each)


def subscribed_in_bulk(cluster: LocalCluster, request: Mapping[str, Any]) -> AbstractContextManager[ReceivedCounts]:
    """Follow the flows of a GetFlowsRequest for the block, and read whole HTTP/2 frames.

    Every message is decoded. grpclib's reading of single messages would cost more than the relay.
    """
    return _following(cluster, request, _read_frames)


async def _read_each(stream: Any, heard: ReceivedCounts) -> None:
    async for response in stream:
        heard.add(response)


async def _read_frames(stream: Any, heard: ReceivedCounts) -> None:
    await stream.recv_initial_metadata()
    buffer, decode, data = stream._stream.buffer, message_class("observer.GetFlowsResponse").FromString, b""
    while first := await buffer.read(1):
        data, at = data + first + await buffer.read(buffer._acked_size), 0
        while (end := at + 5 + int.from_bytes(data[at : at + 5])) <= len(data):
            heard.add(decode(data[at + 5 : end]))
            at = end
        data = data[at:]


@contextmanager
def _following(
    cluster: LocalCluster, request: Mapping[str, Any], read: Callable[[Any, ReceivedCounts], Awaitable[None]]
) -> Iterator[ReceivedCounts]:
    heard, ends = ReceivedCounts(), threading.Event()

    async def follow() -> None:
        async with _channel(cluster) as channel:
            method = _method(UnaryStreamMethod, channel, "GetFlows")
            async with method.open() as stream:
                await stream.send_message(method.request_type(follow=True, **request), end=True)
                await read(stream, heard)

    async def run() -> None:
        async with in_background(follow()):
            await asyncio.to_thread(ends.wait)

    thread = threading.Thread(target=asyncio.run, args=(run(),))
    thread.start()
    try:
        block_until(lambda: heard.messages)
        yield heard
    finally:
        ends.set()
        thread.join()


async def seen_flows(cluster: LocalCluster) -> int:
    """Return the ``seen_flows`` counter of Hubble's ServerStatus."""
    async with _channel(cluster) as channel:
        method = _method(UnaryUnaryMethod, channel, "ServerStatus")
        return int((await method(method.request_type())).seen_flows)


def _channel(cluster: LocalCluster) -> Channel:
    return Channel(path=cluster.layout.hubble_api.removeprefix("unix://"))


def _method(kind: Any, channel: Channel, name: str) -> Any:
    messages = (message_class(f"observer.{name}{part}") for part in ("Request", "Response"))
    return kind(channel, f"/observer.Observer/{name}", *messages)
