"""Handles the API request ``monitor``: streams the node's flows as JSON lines until the client
disconnects.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from cilia.abi.structs import Event
from cilia.contracts.agent import MonitorFilter
from cilia.contracts.flow_events import DNS, Flow
from services.agent.core.flows.reader import FlowSignal

MAX_UNREAD_BYTES: Final = 1 << 20
"""A caller that has more than this unread misses flows. ``Flow.sequence`` shows the gap."""


async def stream_flows(
    sinks: FlowSignal, wanted: MonitorFilter, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Write the matching flows until the caller closes its end or sends anything."""

    def send(_: Sequence[Event], flows: Sequence[Flow]) -> None:
        if not writer.is_closing() and writer.transport.get_write_buffer_size() < MAX_UNREAD_BYTES:
            writer.write(b"".join(msgspec.json.encode(flow) + b"\n" for flow in flows if _matches(wanted, flow)))

    sinks.subscribe(send)
    try:
        await reader.read(1)
    finally:
        sinks.unsubscribe(send)


def _matches(wanted: MonitorFilter, flow: Flow) -> bool:
    kind = flow.http.layer if flow.http else DNS if flow.dns else flow.kind
    if (wanted.kinds or flow.is_layer7) and kind not in wanted.kinds:
        return False
    return not wanted.endpoint or wanted.endpoint in (flow.source_endpoint, flow.destination_endpoint)
