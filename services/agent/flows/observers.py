"""Observers of the node's flows: who wants which, for as long as he says so, and their batches."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.flow_events import Flow, FlowBatch, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.selection import Selection

log = logging.getLogger(__name__)

MOST_STREAMS: Final = 16
"""Streams that are served at once; who finds no room is heard again a second later."""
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
        self._selection = Selection(wanted)
        self._told = unshown
        self._told_at = now
        self._flows: list[Flow] = []
        self._skipped = 0
        self._room = float(wanted.rate)
        self._refilled = now
        self.rate = wanted.rate
        self.ends = now

    def renew(self, wanted: ObserveFlows, now: float) -> None:
        """Go on for as long as an announcement says."""
        self.ends = max(self.ends, now + min(wanted.seconds, LONGEST_SECONDS))
        self.rate = wanted.rate

    def offer(self, flow: Flow) -> None:
        """Take a flow if it is wanted and there is room."""
        if not self._selection.matches(flow):
            return
        if self._room < 1:
            self._skipped += 1
            return
        self._room -= 1
        self._flows.append(flow)

    def take(self, node: NodeName, now: float, unshown: tuple[int, int]) -> FlowBatch | None:
        """Return what there is to send, if anything."""
        self._room = min(self.rate, self._room + self.rate * (now - self._refilled))
        self._refilled = now
        lost, limited = unshown[0] - self._told[0], unshown[1] - self._told[1]
        if not self._flows and not ((lost or limited or self._skipped) and now - self._told_at >= COUNTS_SECONDS):
            return None
        batch = FlowBatch(node, tuple(self._flows), lost, limited, self._skipped)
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

    def hear(self, wanted: ObserveFlows) -> None:
        """Take an announcement.

        Raises:
            ValueError: It names a prefix that is none.
        """
        if wanted.nodes and self._node not in wanted.nodes:
            return
        now, name = self._clock(), wanted.stream
        stream = self.streams().get(name)
        if stream is None:
            if len(self._streams) == MOST_STREAMS:
                return
            stream = self._streams[name] = Stream(wanted, now, self._unshown())
        stream.renew(wanted, now)

    def streams(self) -> dict[str, Stream]:
        """Return the streams that somebody wants now."""
        now = self._clock()
        if any(stream.ends < now for stream in self._streams.values()):
            self._streams = {name: stream for name, stream in self._streams.items() if stream.ends >= now}
        return self._streams

    def batches(self) -> list[tuple[str, FlowBatch]]:
        """Take what is to be sent, by stream."""
        now, unshown = self._clock(), self._unshown()
        taken = [(name, stream.take(self._node, now, unshown)) for name, stream in self.streams().items()]
        return [(name, batch) for name, batch in taken if batch is not None]
