"""Requests several shards of resolved policy at one revision, for :mod:`.cuts`."""

import asyncio
import logging
from collections import defaultdict
from itertools import count
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.distribution import SnapshotChunk, SnapshotRequest
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import RESOLVED, PolicyEntry, SubjectKey
from cilia.runtime.concurrency.mailbox import Inbox
from cilia.runtime.errors import Unavailable
from cilia.table.resync import CHUNK_SECONDS
from cilia.table.shard import Snapshot
from cilia.table.wire import encode

log = logging.getLogger(__name__)

MAX_QUEUED_CHUNKS: Final = 4096
_DECODER: Final = msgspec.msgpack.Decoder(SnapshotChunk[SubjectKey, PolicyEntry])
JointSnapshot = dict[str, Snapshot[SubjectKey, PolicyEntry]]


async def request_jointly(bus: Bus, request: SnapshotRequest) -> JointSnapshot:
    """Return a snapshot of each of two or more shards, or nothing if the request fails."""
    inbox, messages = f"{bus.new_inbox()}.1", Inbox[Msg](MAX_QUEUED_CHUNKS)

    def deliver(message: Msg) -> None:
        messages.offer(message)

    subscription = await bus.subscribe_inline(inbox, deliver)
    try:
        await bus.publish(bus.subjects.snapshot(RESOLVED, EVERY_SHARD), encode(request), reply=inbox)
        return await _assemble(messages, request.shards)
    except (Unavailable, TimeoutError, msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        log.debug("failed to get the policy of %d shards at one revision, will retry: %r", len(request.shards), error)
        return {}
    finally:
        await bus.unsubscribe(subscription)


async def _assemble(messages: Inbox[Msg], shards: tuple[str, ...]) -> JointSnapshot:
    upserts, removes = defaultdict[str, dict[SubjectKey, PolicyEntry]](dict), defaultdict[str, list[SubjectKey]](list)
    for part in count():
        async with asyncio.timeout(CHUNK_SECONDS):
            chunk = _DECODER.decode((await messages.take()).data)
        if chunk.part != part or chunk.packed:  # only a single shard or a whole table is compressed
            raise Unavailable("policy", f"part {part} of a snapshot is missing or compressed")
        for key, row in chunk.upserts:
            upserts[RESOLVED.shard(key)][key] = row
        for key in chunk.removes:
            removes[RESOLVED.shard(key)].append(key)
        if chunk.last:
            break
    head = chunk.epoch, chunk.sequence, chunk.since
    return {each: Snapshot(*head, upserts[each], tuple(removes[each])) for each in shards}
