"""Tracks observers' flow subscriptions, which expire unless renewed, and sends their batches."""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.concurrency.notify import Wakeup
from cilia.concurrency.pace import Steps
from cilia.contracts.flow_events import AgentRun, Flow, FlowBatch, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.flows.selection import too_costly
from services.agent.flows.stream import Stream

log = logging.getLogger(__name__)

MAX_STREAMS: Final = 32
"""Streams that are served at once; who finds no room is told so, and heard again a second later."""
LARGEST_BYTES: Final = 256 << 10
"""Size of an announcement beyond which it is not read: its filters would take too long."""


class Observers:
    """Streams by name. ``run`` goes to the supervisor.

    Args:
        unshown: Gives the number of events lost, and of those above a limit, until now.
        clock: Seconds.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        unshown: Callable[[], tuple[int, int]],
        clock: Callable[[], float],
        unix_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        self._unix_ns = unix_ns
        self._bus = bus
        self._node = node
        self._unshown = unshown
        self._clock = clock
        self._started = clock()
        self._streams: dict[str, Stream] = {}
        self._lapsed: dict[str, Stream] = {}
        self._refused: set[str] = set()
        self.recent: Sequence[Flow] = ()
        """The node's ring, for observers who listened while they weren't heard."""
        self.agent_run = AgentRun(unix_ns())
        """The run that numbers the flows of ``recent``."""
        self.unshown_with_layer7 = unshown
        """Like ``unshown``, but including DNS and HTTP flows, for the observers that want them."""
        self.on_new_stream: Callable[[], None] = lambda: None
        self.wants_records = Wakeup()
        """Set when a stream begins that wants records."""
        self.local: dict[str, Callable[[bytes], None]] = {}
        """Stream -> taker of its batches in this process, in place of the bus."""

    async def run(self) -> None:
        """Listen to announcements until cancelled."""
        decoder = msgspec.json.Decoder(ObserveFlows)

        async def deliver(message: Msg) -> None:
            try:
                if len(message.data) > LARGEST_BYTES:
                    raise ValueError(f"the request is too large ({len(message.data)} bytes)")
                self.hear(decoder.decode(message.data))
            except (msgspec.DecodeError, ValueError) as error:
                log.warning("ignoring an invalid request to observe flows: %s", error)

        self._bus.on_reconnect(self._report_positions)
        subscription = await self._bus.subscribe(self._bus.subjects.observe(), deliver)
        try:
            await asyncio.Event().wait()
        finally:
            await self._bus.unsubscribe(subscription)

    def _report_positions(self) -> None:
        for stream in self._streams.values():
            stream.owes_position = True

    def hear(self, wanted: ObserveFlows, local: str = "") -> None:
        """Take an announcement: of the bus, or for one of the streams in ``local``.

        Raises:
            ValueError: It names a prefix that is none, or too many.
        """
        if wanted.nodes and self._node not in wanted.nodes:
            return
        now, name = self._clock(), local or wanted.stream
        stream = self.streams().get(name)
        if stream is None:
            if len(self._streams) == MAX_STREAMS:
                self._refused.add(name)
                return
            stream = self._streams[name] = self._begin(name, wanted, now)
            self.on_new_stream()
            if wanted.records_seconds:
                self.wants_records.set()
        stream.renew(wanted, now)

    def _begin(self, name: str, wanted: ObserveFlows, now: float) -> Stream:
        """Return a new stream, or the former one of an observer who has never left."""
        if reason := too_costly(wanted):
            raise ValueError(reason)
        former, age = self._lapsed.pop(name, None), min(wanted.age_seconds, 1e9)
        unshown = self.unshown_with_layer7 if wanted.wants_layer7 else self._unshown
        since_ns = max(self._unix_ns() - int(max(age, 0) * 1e9), 0)
        if former and now - age <= former.ends:
            stream = former
        else:
            stream = Stream(wanted, now, unshown(), run=self.agent_run, since_ns=since_ns)
        stream.began, stream.owes_position = now, age > 0
        is_exact = stream is former or now - age <= self._started
        stream.resume(self.recent, since_ns if age > 0 else 1 << 63, is_exact=is_exact)
        return stream

    def offer(self, flows: Sequence[Flow]) -> Steps[None]:
        """Offer the node's next flows to all streams."""
        for stream in [*self.streams().values()]:
            yield from stream.follow(flows)

    def forget(self, local: str) -> None:
        """End a stream of this process."""
        del self.local[local]
        self._streams.pop(local, None)
        self._refused.discard(local)

    def streams(self) -> dict[str, Stream]:
        """Return the streams that somebody wants now."""
        now = self._clock()
        if lapsed := {name: stream for name, stream in self._streams.items() if stream.ends < now}:
            self._streams = {name: stream for name, stream in self._streams.items() if name not in lapsed}
            self._lapsed = dict([*self._lapsed.items(), *lapsed.items()][-MAX_STREAMS:])
        return self._streams

    def batches(self) -> list[tuple[str, FlowBatch]]:
        """Take what is to be sent, by stream."""
        if not self._streams:
            return []
        now, of_packets, with_layer7 = self._clock(), cache(self._unshown), cache(self.unshown_with_layer7)
        taken = []
        for name, stream in self.streams().items():
            unshown = with_layer7() if stream.wanted.wants_layer7 else of_packets()
            while (batch := stream.take(self._node, now, unshown, self._unix_ns())) is not None:
                taken.append((name, batch))
        taken += [(name, FlowBatch(self._node, (), is_refused=True)) for name in self._refused]
        self._refused.clear()
        return taken
