"""A Hubble API client that decodes and counts flows. It uses grpclib because grpcio is too slow."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from grpclib.client import Channel, UnaryStreamMethod, UnaryUnaryMethod

from cilia.hubble.schema import message_class
from cilia.localcluster.cluster import LocalCluster
from cilia.relay.live import in_background
from laboratory.wait import block_until

PACKET_TYPES: Final = (1, 4)
"""Drops and traces. A packet counts once, although its policy verdicts are further messages."""


@dataclass
class ReceivedCounts:
    """Counts so far."""

    flows: int = 0
    lost: int = 0
    messages: int = 0


@contextmanager
def subscribed(cluster: LocalCluster, **filters: Any) -> Iterator[ReceivedCounts]:
    """Follow flows for the block, in a thread; ``filters`` are fields of one FlowFilter."""
    heard, ends = ReceivedCounts(), threading.Event()

    async def follow() -> None:
        async with _channel(cluster) as channel:
            method = _method(UnaryStreamMethod, channel, "GetFlows")
            async with method.open() as stream:
                await stream.send_message(method.request_type(follow=True, whitelist=[filters]), end=True)
                async for response in stream:
                    heard.messages += 1
                    heard.flows += response.flow.event_type.type in PACKET_TYPES
                    heard.lost += response.lost_events.num_events_lost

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
