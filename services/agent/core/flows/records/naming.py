"""Adds pod and policy names to a connection's traffic report. They are the names that a flow event
for the connection's last packet would show.
"""

import time
from collections.abc import Awaitable, Callable, Sequence

from msgspec.structs import replace

from cilia.abi.enums import EventKind, Hook
from cilia.abi.structs import CT4_KEY, Ct4Key, Ct6Key, CtEntry, Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, Totals
from cilia.contracts.protocols import ICMP_ANSWERS
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP, ktime_ns
from services.agent.core.conntrack.pairs import client_of, end_of, hop_bits_of
from services.agent.core.flows.records.meter import TrafficReading

NameEvents = Callable[[Sequence[Event]], Awaitable[list[Flow]]]


async def name_records(readings: Sequence[TrafficReading], name: NameEvents, now_ticks: int) -> list[Flow]:
    """Return the records of readings, with the pods that had the addresses at the last packet."""
    entries = [CtEntry.unpack(reading.entry) for reading in readings]
    flows = await name(
        [_event_of(reading.key, entry, now_ticks) for reading, entry in zip(readings, entries, strict=True)]
    )
    return [*map(_record_of, flows, readings, entries)]


def _event_of(packed_key: bytes, entry: CtEntry, now_ticks: int) -> Event:
    idle_ticks = (now_ticks - entry.last_seen) % TICKS_WRAP
    key = Ct4Key.unpack(packed_key) if len(packed_key) == CT4_KEY.size else Ct6Key.unpack(packed_key)
    first, second = entry.initiator, 1 - entry.initiator
    return Event(
        time_ns=ktime_ns() - idle_ticks * 1_000_000_000 // TICKS_PER_SECOND,
        kind=EventKind.TRACE,
        reason=0,
        direction=0,
        audited=0,
        family=4 if isinstance(key, Ct4Key) else 6,
        protocol=key.protocol,
        tcp_flags=entry.side[0].tcp_flags | entry.side[1].tcp_flags,
        hook=Hook.TO_POD,  # a hook at which ends are known by their addresses
        length=0,
        ifindex=0,
        identity=(entry.identity[first], entry.identity[second]),
        endpoint=(0, 0),
        port=(0 if key.protocol in ICMP_ANSWERS else key.port[first], key.port[second]),
        cookie=0,
        source=client_of(key, entry),
        destination=end_of(key, second)[0],
        is_reply=0,
        icmp_error=0,
        frontend_port=entry.twin.port,
        frontend=entry.twin.address if entry.twin.port else bytes(16),
        egress_cookie=0,
        match=bytes(2),
        next_hop=hop_bits_of(entry),
        icmp_code=0,
    )


def _record_of(flow: Flow, reading: TrafficReading, entry: CtEntry) -> Flow:
    forth, back = entry.side[entry.initiator], entry.side[1 - entry.initiator]
    ticks = entry.started and (entry.last_seen - entry.started) % TICKS_WRAP
    duration_ms = ticks * 1000 // TICKS_PER_SECOND
    return replace(
        flow,
        time_ns=time.time_ns(),
        kind=FlowKind.RECORD,
        direction=Direction.INGRESS if entry.policy_slot[1 - entry.initiator] else Direction.EGRESS,
        bytes=reading.sent_bytes,
        hook="",
        totals=Totals(forth.packets, forth.bytes_, back.packets, back.bytes_, duration_ms, reading.has_ended),
    )
