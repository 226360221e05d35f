"""Subscribes to live flows: a client publishes its filters, and agents send matching flows."""

import asyncio
import logging
import zlib
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.flows.columns import pack_flows, unpack_flows
from cilia.runtime.errors import Unavailable

log = logging.getLogger(__name__)

ANNOUNCE_SECONDS: Final = 1.0
MIN_COMPRESS_BYTES: Final = 2048
"""Batches of at least this size are compressed, typically to a sixth."""
MIN_COLUMN_FLOWS: Final = 96
"""Number of flows from which columns take less time than JSON."""
MAX_BATCH_BYTES: Final = 4 << 20
"""Maximum size of a batch after decompression."""

_decoder = msgspec.json.Decoder(FlowBatch)


async def announce_filters(bus: Bus, wanted: Callable[[], ObserveFlows]) -> None:
    """Announce the wanted flows to all agents every second, until cancelled.

    Agents stop sending when the last announcement expires. ``wants_position`` is sent as given in
    the first announcement, and is set after each reconnect.
    """
    clock = asyncio.get_running_loop().time
    began = now = clock()
    reconnects, is_first = bus.counters.reconnects, True
    while True:
        try:
            if bus.connected:  # A buffered announcement would arrive with an outdated age.
                message, count = wanted(), bus.counters.reconnects
                wants_position = count > reconnects or (is_first and message.wants_position)
                message = replace(message, age_seconds=now - began, wants_position=wants_position)
                await bus.publish(bus.subjects.observe(), msgspec.json.encode(message))
                reconnects, is_first = count, False
        except Unavailable as error:
            log.debug("failed to request flows from the agents, will retry: %s", error)
        await asyncio.sleep(ANNOUNCE_SECONDS)
        now = clock()


def encode_batch(batch: FlowBatch, *, allows_columns: bool = False) -> bytes:
    """Encode a batch as JSON. A large batch gets columns, or else is compressed with zlib."""
    if allows_columns and len(batch.flows) >= MIN_COLUMN_FLOWS:
        return msgspec.json.encode(replace(batch, flows=(), columns=pack_flows(batch.flows)))
    payload = msgspec.json.encode(batch)
    return zlib.compress(payload, 1) if len(payload) >= MIN_COMPRESS_BYTES else payload


def decode_batch(payload: bytes) -> FlowBatch:
    """Decode a batch. A payload that does not start with ``{`` is compressed with zlib.

    Raises:
        msgspec.DecodeError: The payload is not a valid batch.
    """
    try:
        text = payload if payload.startswith(b"{") else zlib.decompressobj().decompress(payload, MAX_BATCH_BYTES)
        batch = _decoder.decode(text)
        if not batch.columns:
            return batch
        return replace(batch, flows=unpack_flows(batch.columns, MAX_BATCH_BYTES), columns=b"")
    except (zlib.error, UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from error
