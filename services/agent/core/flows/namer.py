"""Converts batches of binary events from the BPF programs into flows with pod and policy names.

Events that differ only in time, ports, TCP flags and length form a group, called a *shape*. To save
time, decoding and name lookups happen once per group. New shapes share the names of their ends and
of their context, because a node has far more pairs of pods than pods.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from operator import attrgetter, itemgetter
from struct import Struct
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import DropReason, Hook, MatchBits
from cilia.abi.offsets import EventOffset as At
from cilia.abi.structs import EVENT, Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from services.agent.core.flows.naming import (
    BackendServices,
    NameResolver,
    Peer,
    context_of,
    event_to_flow,
    with_peers,
)
from services.agent.core.flows.sides import split_by_direction

FRESH_SECONDS: Final = 0.2
"""Time for which events of one shape are given the same names."""
_SHAPE: Final = Struct(f"=8x {At.TCP_FLAGS - At.KIND}s x B 4x {At.PORT - At.IFINDEX}s 4x {EVENT.size - At.COOKIE}s")
_NUMBERS: Final = Struct(f"=Q {At.TCP_FLAGS - At.KIND}x B x I {EVENT.size - At.IFINDEX}x")
"""Time, TCP flags and length."""
_PORTS: Final = Struct(f"!{At.PORT}x 2H {EVENT.size - At.COOKIE}x")
_NOT_CONTEXT: Final = ("time_ns", "port", "tcp_flags", "length", "identity", "endpoint", "source", "destination")
_context: Final = itemgetter(*(at for at, field in enumerate(Event._fields) if field not in _NOT_CONTEXT))
_time: Final = attrgetter("time_ns")
_NO_FRONTEND: Final = int(DropReason.NO_FRONTEND)
_AUDITED: Final = int(MatchBits.AUDITED)
_FROM_POD: Final = int(Hook.FROM_POD)


_CachedFlow = tuple[Event, Flow, float, BackendServices | None]
"""A shape's event and flow, the time up to which events are named separately because another pod
had one of the addresses, and the Services. A named tuple would be slower to unpack.
"""


class _ShapeNamer:
    """Names new shapes, and looks up each end and each context only once.

    An instance is reused only for events that happened before ``created_ns``, so that no name is
    older than its event.
    """

    def __init__(self, node: NodeName, names: NameResolver, version: int) -> None:
        self._node = node
        self._names = names
        self._clock = UnixClock.now()
        self._contexts: dict[tuple[object, ...], Flow] = {}
        self._ends: dict[tuple[object, ...], tuple[Peer, float]] = {}
        """Each end, with a time after which its address did not change its pod."""
        self.version = version
        self.created_ns = ktime_ns()

    def name(self, event: Event) -> _CachedFlow:
        names, ends = self._names, self._ends
        services = names.backend_services(event)
        device = event.ifindex if event.hook == _FROM_POD else None  # it identifies the sender
        source_key = event.source, event.identity[0], event.endpoint[0], event.is_reply, device
        destination_key = event.destination, event.identity[1], event.endpoint[1], event.is_reply
        source, destination = ends.get(source_key), ends.get(destination_key)
        if not (source and destination and event.time_ns > (since := max(source[1], destination[1]))):
            if event.time_ns <= (since := names.changed_ns(event)):
                return event, event_to_flow(event, self._node, self._clock, names), inf, services
            source = source or ends.setdefault(source_key, (names.peer(event, 0), since))
            destination = destination or ends.setdefault(destination_key, (names.peer(event, 1), since))
        return event, with_peers(self._context_of(event), event, source[0], destination[0]), since, services

    def _context_of(self, event: Event) -> Flow:
        key = _context(event)
        if event.reason or event.audited or (event.match[0] | event.match[1]) & _AUDITED:
            key += event.identity  # they determine the policies behind a default deny
        if event.reason == _NO_FRONTEND:
            key += (event.destination,)  # it determines the Service
        if (context := self._contexts.get(key)) is None:
            context = self._contexts[key] = context_of(event, self._node, self._clock, self._names)
        return context


class EventNamer:
    """Names events, and remembers their shapes briefly.

    Args:
        clock: Returns the time in seconds.
    """

    def __init__(self, node: NodeName, names: NameResolver, clock: Callable[[], float]) -> None:
        self._node = node
        self._names = names
        self._clock = clock
        self._named: dict[tuple[object, ...], _CachedFlow] = {}
        self._shapes: _ShapeNamer | None = None
        self._version = 0
        self._expires = 0.0

    async def name(self, packed: bytes, sequences: Iterable[int], clock: UnixClock) -> tuple[list[Event], list[Flow]]:
        """Return an event of the same shape, and a numbered flow, for each packed event."""
        named = await self._look_up(packed)
        events, flows, offset_ns = list[Event](), list[Flow](), clock.offset_ns
        for (event, flow, since, services), (time_ns, flags, length), ports, sequence in zip(
            named, _NUMBERS.iter_unpack(packed), _PORTS.iter_unpack(packed), sequences, strict=False
        ):
            own = event if time_ns > since else event._replace(time_ns=time_ns)
            events.append(own)
            flows.append(
                replace(
                    flow if own is event else event_to_flow(own, self._node, clock, self._names),
                    time_ns=time_ns + offset_ns,
                    source_port=ports[0],
                    destination_port=ports[1],
                    bytes=length,
                    tcp_flags=0 if flow.icmp_error else flags,
                    sequence=sequence,
                    backend_of=services.at(ports, flow.is_reply) if services else (),
                )
            )
        return events, flows

    async def _look_up(self, packed: bytes) -> list[_CachedFlow]:
        names = self._names
        version = await names.sync_pods([*Event.unpack_each(packed[-EVENT.size :])])
        if self._clock() >= self._expires or version != self._version:
            self._named, self._expires, self._version = {}, self._clock() + FRESH_SECONDS, version
            self._shapes = None
        named, shapes = self._named, [*_SHAPE.iter_unpack(packed)]
        with suppress(KeyError):
            return [*map(named.__getitem__, shapes)]
        new = {shape: at * EVENT.size for at, shape in enumerate(shapes) if shape not in named}
        events = [*Event.unpack_each(b"".join([packed[at : at + EVENT.size] for at in new.values()]))]
        await names.fetch_names([side for event in events for side in split_by_direction(event)])
        version = await names.sync_pods(())  # pods may have changed during the fetch
        namer = self._shapes
        if not namer or namer.version != version or namer.created_ns < max(map(_time, events)):
            namer = self._shapes = _ShapeNamer(self._node, names, version)
        named.update(zip(new, map(namer.name, events), strict=True))
        return [*map(named.__getitem__, shapes)]
