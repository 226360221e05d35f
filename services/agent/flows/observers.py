"""Observers of the node's flows: who wants which, for as long as he says so, and their batches."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.flow_events import Flow, FlowBatch, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.notify import Wakeup
from cilia.selection import Selection

log = logging.getLogger(__name__)

MOST_STREAMS: Final = 32
"""Streams that are served at once; who finds no room is told so, and heard again a second later."""
RATE_SECONDS: Final = 2.5
"""Time for which a rate holds against lower ones: observers share streams."""
LONGEST_SECONDS: Final = 30.0
"""Time after which an observer is forgotten in any case unless he repeats himself."""
COUNTS_SECONDS: Final = 1.0
"""Pause between two batches that only tell what was lost."""


class Stream:
    """Flows that some observers want, until ``ends``.

    Args:
        unshown: Events lost, and those above a limit, until now.
    """

    def __init__(self, wanted: ObserveFlows, now: float, unshown: tuple[int, int]) -> None:
        self.wanted = wanted
        self._selection = Selection(wanted)
        self._told = unshown
        self._told_at = now
        self._flows: list[Flow] = []
        self._skipped = self._sent = 0
        self._room = float(wanted.rate)
        self._refilled = self._rated = now
        self.rate = wanted.rate
        self.began = self.ends = now

    def renew(self, wanted: ObserveFlows, now: float) -> None:
        """Go on for as long as an announcement says."""
        self.ends = max(self.ends, now + min(wanted.seconds, LONGEST_SECONDS))
        if wanted.rate >= self.rate or now - self._rated > RATE_SECONDS:
            self.rate, self._rated = wanted.rate, now

    def offer(self, flows: Sequence[Flow]) -> None:
        """Take the flows that are wanted, as far as there is room."""
        wanted = self._selection.select(flows)
        taken = wanted[: max(0, int(self._room))]
        self._flows += taken
        self._room -= len(taken)
        self._skipped += len(wanted) - len(taken)

    def skip(self, count: int) -> None:
        """Count flows that there was no room to make."""
        self._skipped += count

    def take(self, node: NodeName, now: float, unshown: tuple[int, int]) -> FlowBatch | None:
        """Return what there is to send, if anything."""
        self._room = min(self.rate, self._room + self.rate * (now - self._refilled))
        self._refilled = now
        lost, limited = unshown[0] - self._told[0], unshown[1] - self._told[1]
        if not self._flows and not ((lost or limited or self._skipped) and now - self._told_at >= COUNTS_SECONDS):
            return None
        batch = FlowBatch(node, tuple(self._flows), lost, limited, self._skipped, self._sent)
        self._sent += len(batch.flows)
        self._flows, self._skipped, self._told, self._told_at = [], 0, unshown, now
        return batch


class Observers:
    """Streams by name. ``run`` goes to the supervisor.

    Args:
        unshown: Gives the number of events lost, and of those above a limit, until now.
        clock: Seconds.
    """

    def __init__(
        self, bus: Bus, node: NodeName, unshown: Callable[[], tuple[int, int]], clock: Callable[[], float]
    ) -> None:
        self._bus = bus
        self._node = node
        self._unshown = unshown
        self._clock = clock
        self._streams: dict[str, Stream] = {}
        self._refused: set[str] = set()
        self.wants_records = Wakeup()
        """Set when a stream begins that wants records."""
        self.local: dict[str, Callable[[bytes], None]] = {}
        """Stream -> taker of its batches in this process, in place of the bus."""

    async def run(self) -> None:
        """Listen to announcements until cancelled."""
        decoder = msgspec.json.Decoder(ObserveFlows)

        async def deliver(message: Msg) -> None:
            try:
                self.hear(decoder.decode(message.data))
            except (msgspec.DecodeError, ValueError) as error:
                log.warning("an observer of flows is not understood: %s", error)

        subscription = await self._bus.subscribe(self._bus.subjects.observe(), deliver)
        try:
            await asyncio.Event().wait()
        finally:
            await self._bus.unsubscribe(subscription)

    def hear(self, wanted: ObserveFlows, local: str = "") -> None:
        """Take an announcement: of the bus, or for one of the streams in ``local``.

        Raises:
            ValueError: It names a prefix that is none.
        """
        if wanted.nodes and self._node not in wanted.nodes:
            return
        now, name = self._clock(), local or wanted.stream
        stream = self.streams().get(name)
        if stream is None:
            if len(self._streams) == MOST_STREAMS:
                self._refused.add(name)
                return
            stream = self._streams[name] = Stream(wanted, now, self._unshown())
            if wanted.records_seconds:
                self.wants_records.set()
        stream.renew(wanted, now)

    def forget(self, local: str) -> None:
        """End a stream of this process."""
        del self.local[local]
        self._streams.pop(local, None)
        self._refused.discard(local)

    def streams(self) -> dict[str, Stream]:
        """Return the streams that somebody wants now."""
        now = self._clock()
        if any(stream.ends < now for stream in self._streams.values()):
            self._streams = {name: stream for name, stream in self._streams.items() if stream.ends >= now}
        return self._streams

    def batches(self) -> list[tuple[str, FlowBatch]]:
        """Take what is to be sent, by stream."""
        if not self._streams:
            return []
        now, unshown = self._clock(), self._unshown()
        taken = [(name, stream.take(self._node, now, unshown)) for name, stream in self.streams().items()]
        taken += [(name, FlowBatch(self._node, (), is_refused=True)) for name in self._refused]
        self._refused.clear()
        return [(name, batch) for name, batch in taken if batch is not None]
