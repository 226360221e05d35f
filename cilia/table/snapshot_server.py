"""Sends a table's current rows to subscribers that start up or have missed an update.

Every replica that has loaded its state serves these snapshot requests. The queue and the number of
concurrent responses are limited.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final, Generic, TypeVar

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.concurrency.mailbox import Inbox
from cilia.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.concurrency.time_slice import collect, run_sliced
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.permissions import is_inbox
from cilia.contracts.tables import ENDPOINTS
from cilia.errors import Unavailable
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
"""Maximum number of requests that are served concurrently."""
PENDING: Final = 8192
"""Maximum number of queued requests. It is large because all agents may send one at once."""
PATIENCE_SECONDS: Final = CHUNK_SECONDS
"""Maximum time in the queue. The subscriber retries after it, so a response would be wasted."""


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
        self._requests: Inbox[tuple[float, Msg]] = Inbox(PENDING)
        self._withheld: dict[tuple[str, str], Msg] = {}
        """The latest withheld request of each subscriber and subject."""
        self._has_withheld = Wakeup()
        self.gate: Gate | None = None
        self.on_request: Callable[[], None] = lambda: None
        self.on_behind: Callable[[], None] = lambda: None

    async def serve(self) -> None:
        """Wait until the table is loaded, and then serve requests in the replicas' queue group."""
        await self._advanced.wait_until(lambda: self._changelog.sequence > 0)

        clock = asyncio.get_running_loop().time

        async def deliver(message: Msg) -> None:
            if is_inbox(message.reply):  # else a client could make this replica publish on any subject
                self.on_request()
                self._requests.offer((clock(), message))  # if the queue is full, the subscriber retries

        table = self._changelog.table
        subscription = await self._bus.subscribe(self._bus.subjects.snapshot(table), deliver, queue=table.owner)
        try:
            async with asyncio.TaskGroup() as group:
                if self.gate:
                    group.create_task(self._resume_withheld(self.gate))
                for _ in range(CONCURRENCY):
                    group.create_task(self._serve_requests())
        finally:
            await self._bus.unsubscribe(subscription)

    async def _serve_requests(self) -> None:
        decoder = msgspec.msgpack.Decoder(SnapshotRequest)
        clock = asyncio.get_running_loop().time
        while True:
            came, message = await self._requests.take()
            if clock() - came >= PATIENCE_SECONDS:
                continue
            try:
                request = decoder.decode(message.data)
                await self._verify_request(message)
                await self._wait_for_sequence(request.at_least)
                await self._send_snapshot(message, request)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                log.warning(
                    "ignoring an invalid request for a table snapshot on NATS subject %s: %s", message.subject, error
                )
            except Unavailable as error:  # the subscriber retries
                self._counters.failures += 1
                log.debug("failed to send a table snapshot to a subscriber: %s", error)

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
            while self._withheld:
                self._requests.offer((asyncio.get_running_loop().time(), self._withheld.popitem()[1]))

    async def _send_snapshot(self, message: Msg, request: SnapshotRequest) -> None:
        async with self._lock:
            # Agents need the endpoints during a recovery, to find the pods that etcd lacks.
            if self.gate and self.gate.withholds(message) and self._changelog.table.name != ENDPOINTS.name:
                if len(self._withheld) < PENDING:
                    self._withheld[message.reply.rpartition(".")[0], message.subject] = message
                self._has_withheld.set()
                return
            chunks = self._snapshots.stream(message.subject.rpartition(".")[2], request)
            if self._changelog.is_computed:
                chunks = iter(await run_sliced(collect(chunks)))
        for chunk in chunks:
            await self._bus.publish(message.reply, chunk)
            self._counters.answer_bytes += len(chunk)
            await asyncio.sleep(0)  # a Pace would give a full time slice to each of the workers
        self._counters.answers += 1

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
