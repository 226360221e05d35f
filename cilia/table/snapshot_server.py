"""Sends a table's current rows to subscribers that start up or have missed an update.

Every replica that has loaded its state serves these snapshot requests. If all agents start at once,
there are more requests than a replica can serve, so it has three bounded queues:

- Requests for the whole table are served in groups, from one compressed encoding.
- Requests that name many shards get few workers, which leaves time for the component's other work.
- All other requests, such as those for a new pod, do not wait behind either kind.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, Generic, TypeVar

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.permissions import is_inbox
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import ENDPOINTS
from cilia.runtime.concurrency.mailbox import Inbox
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import collect, run_sliced
from cilia.runtime.errors import Unavailable
from cilia.table.changelog import Changelog
from cilia.table.counters import PublisherCounters
from cilia.table.gate import Gate
from cilia.table.resync import CHUNK_SECONDS
from cilia.table.snapshots import Snapshots

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")

AT_LEAST_SECONDS: Final = 1.0
"""Time that a replica is given to reach the sequence that a request names."""
CONCURRENCY: Final = 16
"""Maximum number of small requests that are served concurrently."""
LARGE_CONCURRENCY: Final = 2
"""Number of workers of each of the other two queues."""
SMALL_REQUEST_BYTES: Final = 512
"""A request of this size names about 80 shards."""
GROUP_SIZE: Final = 64
"""Maximum number of subscribers that share one encoding of the whole table."""
PENDING: Final = 8192
"""Maximum number of queued requests. It is large because all agents may send one at once."""
PATIENCE_SECONDS: Final = CHUNK_SECONDS / 2
"""Maximum time in a queue. Under overload every request waits this long, and its response must
still arrive before the subscriber retries.
"""
_DECODER: Final = msgspec.msgpack.Decoder(SnapshotRequest)
_INVALID: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
_Queue = Inbox[tuple[float, Msg]]


class SnapshotServer(Generic[K, V]):
    """The server of one table's snapshots.

    Args:
        advanced: Notified when the changelog's sequence has advanced.
        turn: A lock that is held while the rows are read.
    """

    def __init__(
        self,
        bus: Bus,
        changelog: Changelog[K, V],
        advanced: Broadcast,
        counters: PublisherCounters,
        *,
        turn: AbstractAsyncContextManager[object],
    ) -> None:
        self._bus = bus
        self._changelog = changelog
        self._advanced = advanced
        self._counters = counters
        self._lock = turn
        self._snapshots = Snapshots(changelog)
        self._small, self._large, self._whole = _Queue(PENDING), _Queue(PENDING), _Queue(PENDING)
        self._withheld: dict[tuple[str, str], Msg] = {}
        """The latest withheld request of each subscriber and subject."""
        self._has_withheld = Wakeup()
        self.gate: Gate | None = None
        self.defers: Callable[[Msg], bool] = lambda _: False
        self.on_request: Callable[[], None] = lambda: None
        self.on_behind: Callable[[], None] = lambda: None

    async def serve(self) -> None:
        """Wait until the table is loaded, and then serve requests in the replicas' queue group."""
        await self._advanced.wait_until(lambda: self._changelog.sequence > 0)

        async def deliver(message: Msg) -> None:
            if is_inbox(message.reply):  # else a client could make this replica publish on any subject
                self.on_request()
                self._enqueue(message)

        table = self._changelog.table
        async with asyncio.TaskGroup() as group:
            if self.gate:
                group.create_task(self._resume_withheld(self.gate))
            for _ in range(CONCURRENCY):
                group.create_task(self._serve_queue(self._small))
            for _ in range(LARGE_CONCURRENCY):
                group.create_task(self._serve_queue(self._large))
                group.create_task(self._serve_groups())
            await self._bus.serve({self._bus.subjects.snapshot(table): deliver}, queue=table.owner)

    def _enqueue(self, message: Msg) -> None:
        queue = self._small if len(message.data) <= SMALL_REQUEST_BYTES else self._large
        if queue is self._small and message.subject.rpartition(".")[2] == EVERY_SHARD:
            with suppress(*_INVALID):  # the worker reports it
                request = _DECODER.decode(message.data)
                if not request.shards and not (request.since and request.epoch == self._changelog.epoch):
                    queue = self._whole
        queue.offer((asyncio.get_running_loop().time(), message))  # if it is full, the subscriber retries

    async def _serve_queue(self, queue: _Queue) -> None:
        while True:
            [message] = await _take_recent(queue, 1)
            if (request := await self._admit(message)) is not None:
                await self._send_snapshot([message], request)

    async def _serve_groups(self) -> None:
        while True:
            messages = await _take_recent(self._whole, GROUP_SIZE)
            requests = await asyncio.gather(*map(self._admit, messages))
            admitted = [each for each, request in zip(messages, requests, strict=True) if request is not None]
            await self._send_snapshot(admitted, SnapshotRequest())

    async def _admit(self, message: Msg) -> SnapshotRequest | None:
        """Wait until a request can be served, and return it. Return None if it cannot."""
        try:
            request = _DECODER.decode(message.data)
            await self._verify_request(message)
            await self._wait_for_sequence(request.at_least)
            return request
        except _INVALID as error:
            log.warning(
                "ignoring an invalid request for a table snapshot on NATS subject %s: %s", message.subject, error
            )
        except Unavailable as error:
            self._count_failure(error)
        return None

    def _count_failure(self, error: Unavailable) -> None:
        self._counters.failures += 1
        log.debug("failed to send a table snapshot to a subscriber, which will retry: %s", error)

    async def _verify_request(self, message: Msg) -> None:
        try:
            if self.gate:
                await self.gate.verify(message)
        except Unavailable:
            await self._bus.publish(message.reply, b"")  # the subscriber need not wait for its timeout
            raise

    async def _resume_withheld(self, gate: Gate) -> None:
        while True:
            await self._has_withheld.wait()
            await gate.wait_for()
            self.retry_withheld()

    def retry_withheld(self) -> None:
        """Queue the requests again that were kept for later."""
        while self._withheld:
            self._enqueue(self._withheld.popitem()[1])

    def _withhold(self, message: Msg) -> bool:
        """Keep a request for later and return True, if the gate or ``defers`` demands it."""
        # Agents need the endpoints during a recovery, to find the pods that etcd lacks.
        if self.gate and self.gate.withholds(message) and self._changelog.table.name != ENDPOINTS.name:
            self._has_withheld.set()
        elif not self.defers(message):
            return False
        if len(self._withheld) < PENDING:
            self._withheld[message.reply.rpartition(".")[0], message.subject] = message
        return True

    async def _send_snapshot(self, messages: Sequence[Msg], request: SnapshotRequest) -> None:
        async with self._lock:
            if not (replies := [each.reply for each in messages if not self._withhold(each)]):
                return
            chunks = self._snapshots.stream(messages[0].subject.rpartition(".")[2], request, compress=len(replies) > 1)
            if self._changelog.is_computed:
                chunks = iter(await run_sliced(collect(chunks)))
        try:
            for chunk in chunks:
                for reply in replies:
                    await self._bus.publish(reply, chunk)
                    self._counters.answer_bytes += len(chunk)
                await asyncio.sleep(0)  # a TimeSlice would give a full slice to each of the workers
        except Unavailable as error:
            self._count_failure(error)
        else:
            self._counters.answers += len(replies)

    async def _wait_for_sequence(self, sequence: int) -> None:
        changelog = self._changelog
        if not await finishes_within(
            AT_LEAST_SECONDS, self._advanced.wait_until(lambda: changelog.sequence >= sequence)
        ):
            changelog.expected = max(changelog.expected, sequence)
            self.on_behind()
            log.debug(
                "table %s is at sequence %d, but %d was requested", changelog.table.name, changelog.sequence, sequence
            )


async def _take_recent(queue: _Queue, limit: int) -> list[Msg]:
    """Wait for a request, and return up to ``limit``. Discard those that have waited too long."""
    taken: list[Msg] = []
    while not taken or (len(taken) < limit and len(queue)):
        came, message = await queue.take()
        if asyncio.get_running_loop().time() - came < PATIENCE_SECONDS:
            taken.append(message)
    return taken
