"""Tracks the clients that subscribe to flows, such as ``cilia monitor``, and batches the flows for
each client.

A subscription expires unless the client renews it.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Final

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.rpc.decoding import RequestDecoder
from cilia.contracts.flow_events import NAMED_STREAM, AgentRun, Flow, FlowBatch, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.flows.observation import encode_batch
from cilia.flows.selection import size_problem
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.errors import Refused
from services.agent.core.flows.stream import Stream

log = logging.getLogger(__name__)

MAX_STREAMS: Final = 32
"""Maximum concurrent streams. A further observer gets a refusal, and retries a second later."""
MAX_NAMED_STREAMS: Final = MAX_STREAMS // 2
"""Maximum streams with a name. They are not shared, and must not crowd out hubble and the CLI."""
MAX_REFUSALS: Final = 1024
MAX_BYTES: Final = 256 << 10
"""Maximum size of a subscription request. Larger filters would take too long to evaluate."""


class _Addressee(msgspec.Struct):
    """The part of an invalid request that says where its refusal goes."""

    name: str = ""


class Observers:
    """The active flow streams, by name. The supervisor runs ``run``.

    Args:
        unshown: Returns the total numbers of lost events and of rate-limited events.
        clock: Returns the time in seconds.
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
        self._refused: dict[str, str] = {}
        """Stream name -> the reason for its refusal, which is yet to be sent."""
        self.recent: Sequence[Flow] = ()
        """The node's recent flows, replayed to observers whose subscription arrived late."""
        self.agent_run = AgentRun(unix_ns())
        """Identifies the agent process that assigned the sequence numbers in ``recent``."""
        self.unshown_with_layer7 = unshown
        """Like ``unshown``, but including DNS and HTTP flows, for the observers that want them."""
        self.on_new_stream: Callable[[], None] = lambda: None
        self.wants_records = Wakeup()
        """Set when a stream begins that wants records."""
        self.local: dict[str, Callable[[bytes], None]] = {}
        """Stream name -> in-process callback that receives its batches instead of the bus."""

    async def run(self) -> None:
        """Receive subscription requests until cancelled."""
        decoder, logged = RequestDecoder(ObserveFlows), deque[str](maxlen=MAX_STREAMS)

        def warn_once(text: str) -> None:  # an observer repeats its request every second
            if text not in logged:
                logged.append(text)
                log.warning("%s", text)

        async def deliver(message: Msg) -> None:
            try:
                if len(message.data) > MAX_BYTES:
                    raise ValueError(f"the request is too large ({len(message.data)} bytes)")
                wanted, ignored = decoder.decode(message.data)
                if ignored and wanted.name:
                    raise ValueError(f"unknown fields: {', '.join(ignored)!r}")
                if ignored:
                    warn_once(f"ignoring unknown fields of a request to observe flows: {ignored!r:.500}")
                self.subscribe(wanted)
            except (Refused, ValueError) as error:
                warn_once(f"ignoring an invalid request to observe flows: {error!s:.500}")
                with suppress(msgspec.DecodeError, ValueError, RecursionError):
                    if is_label(name := msgspec.json.decode(message.data, type=_Addressee).name):
                        self._refuse(NAMED_STREAM + name, f"{error!s:.500}")

        self._bus.on_reconnect(self._report_positions)
        async with self._bus.subscribed(self._bus.subjects.observe(), deliver):
            await asyncio.Event().wait()

    def _report_positions(self) -> None:
        for stream in self._streams.values():
            stream.owes_position = True

    def subscribe(self, wanted: ObserveFlows, local: str = "") -> None:
        """Start or renew a subscription, from the bus or for the in-process stream named ``local``.

        Raises:
            ValueError: The name is invalid, or the filters are invalid or too expensive.
        """
        if wanted.nodes and self._node not in wanted.nodes:
            return
        if wanted.name and not is_label(wanted.name):  # it becomes one token of a subject
            raise ValueError(f"name {wanted.name[:80]!r}: must be {LABEL_IN_WORDS}")
        now, name = self._clock(), local or wanted.stream
        stream = self.streams().get(name)
        if problem := self._find_obstacle(stream, wanted):
            self._refuse(name, problem if wanted.name else "")
            return
        if stream is None:
            stream = self._streams[name] = self._start_stream(name, wanted, now)
            self.on_new_stream()
            if wanted.records_seconds:
                self.wants_records.set()
        stream.renew(wanted, now)

    def _find_obstacle(self, stream: Stream | None, wanted: ObserveFlows) -> str:
        if stream:
            is_taken = wanted.name and not _has_same_filters(stream.wanted, wanted)
            return f"name {wanted.name!r}: it is in use with other filters, which stay in effect" if is_taken else ""
        if len(self._streams) == MAX_STREAMS:
            return f"the agent serves {MAX_STREAMS} streams already"
        if wanted.name and sum(name.startswith(NAMED_STREAM) for name in self._streams) == MAX_NAMED_STREAMS:
            return f"the agent serves {MAX_NAMED_STREAMS} named streams already"
        return ""

    def _refuse(self, name: str, problem: str) -> None:
        if len(self._refused) < MAX_REFUSALS:
            self._refused[name] = problem
            self.on_new_stream()  # wakes the loop that sends the batches

    def _start_stream(self, name: str, wanted: ObserveFlows, now: float) -> Stream:
        """Create a stream, or resume an expired stream whose observer kept listening."""
        if reason := size_problem(wanted):
            raise ValueError(reason)
        previous, age = self._lapsed.pop(name, None), min(wanted.age_seconds, 1e9)
        unshown = self.unshown_with_layer7 if wanted.wants_layer7 else self._unshown
        since_ns = max(self._unix_ns() - int(max(age, 0) * 1e9), 0)
        if previous and now - age <= previous.ends and _has_same_filters(previous.wanted, wanted):
            stream = previous
        else:
            stream = Stream(wanted, now, unshown(), run=self.agent_run, since_ns=since_ns)
        stream.began, stream.owes_position = now, age > 0
        is_exact = stream is previous or now - age <= self._started
        stream.resume(self.recent, since_ns if age > 0 else 1 << 63, is_exact=is_exact)
        return stream

    def offer(self, flows: Sequence[Flow]) -> Steps[None]:
        """Offer the node's next flows to all streams."""
        for stream in [*self.streams().values()]:
            yield from stream.offer_in_steps(flows)

    def end_stream(self, local: str) -> None:
        """End a stream of this process."""
        del self.local[local]
        self._streams.pop(local, None)
        self._refused.pop(local, None)

    def streams(self) -> dict[str, Stream]:
        """Expire the streams that were not renewed, and return the active streams."""
        now = self._clock()
        if lapsed := {name: stream for name, stream in self._streams.items() if stream.ends < now}:
            self._streams = {name: stream for name, stream in self._streams.items() if name not in lapsed}
            self._lapsed = dict([*self._lapsed.items(), *lapsed.items()][-MAX_STREAMS:])
        return self._streams

    def take_batches(self, *, expects_more: bool = False) -> list[tuple[str, FlowBatch]]:
        """Remove and return the pending batches, each with its stream's name.

        Args:
            expects_more: Another call follows soon, so batches that have room may wait for it.
        """
        if not (self._streams or self._refused):
            return []
        now, of_packets, with_layer7 = self._clock(), cache(self._unshown), cache(self.unshown_with_layer7)
        taken = []
        for name, stream in self.streams().items():
            while not (expects_more and stream.is_filling(now)):
                unshown = with_layer7() if stream.wanted.wants_layer7 else of_packets()
                if (batch := stream.take(self._node, now, unshown, self._unix_ns())) is None:
                    break
                taken.append((name, batch))
        taken += [
            (name, FlowBatch(self._node, (), is_refused=True, problem=why)) for name, why in self._refused.items()
        ]
        self._refused.clear()
        return taken

    def encode(self, name: str, batch: FlowBatch) -> bytes:
        """Encode a batch in a format that all observers of its stream can read."""
        if name.startswith(NAMED_STREAM):
            return msgspec.json.encode(batch)
        stream = self._streams.get(name)
        return encode_batch(batch, allows_columns=stream is not None and stream.json_until < self._clock())


def _has_same_filters(one: ObserveFlows, other: ObserveFlows) -> bool:
    return replace(one, name="").stream == replace(other, name="").stream
