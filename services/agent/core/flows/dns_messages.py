"""Converts the DNS messages that the BPF programs report in cilia_dns_events into flows, and finds
the pods whose DNS server does not answer the lookups that DNS rules allow. No I/O.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from socket import AF_INET, AF_INET6, inet_ntop
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.abi.enums import DnsOutcome, DropReason, EventKind, PolicyDirection
from cilia.abi.structs import DnsEvent, Event
from cilia.contracts.flow_events import DnsDetails, Flow, FlowKind
from cilia.model.dns.message import CLASS_IN, MalformedMessage, RecordType, name_text, parse_partial, type_text
from services.agent.base.address import ip_text, unpack_ip

MAX_CNAMES: Final = 8
"""Limits the size of a flow, because a CNAME of 14 bytes can expand to 253 characters."""
_REASONS: Final[dict[int, str]] = {DnsOutcome.TOO_LONG: "dns-too-long", DnsOutcome.NO_ROOM: "dns-no-room"}
_ID: Final = bytes(2)
MIN_QUERIES: Final = 5
MIN_SILENCE_NS: Final = 15 * 10**9
"""Longer than a DNS server takes to give up on a slow domain."""
MAX_GAP_NS: Final = 30 * 10**9
"""A pod is forgotten if it has sent no query for this long."""


class DnsMessage(NamedTuple):
    """A decoded DNS event. ``event`` is its packet, to be named like any other event."""

    event: Event
    details: DnsDetails
    outcome: int

    def to_flow(self, packet: Flow) -> Flow:
        """Return the DNS flow, given the flow that ``event`` was converted to."""
        if packet.kind is FlowKind.DROP:
            return replace(packet, dns=self.details, reason=_REASONS.get(self.outcome, packet.reason))
        return replace(packet, dns=self.details, kind=FlowKind.TRACE)


def read_messages(records: bytes) -> list[DnsMessage]:
    """Decode records of the ring buffer. A message without a readable question is about ``?``."""
    messages = []
    for record in DnsEvent.unpack_each(records):
        details = _decode_details(record.message[len(_ID) : record.bytes_], bool(record.event.is_reply))
        if record.latency_us:
            details = replace(details, latency_us=record.latency_us)
        messages.append(DnsMessage(_packet_event(record), details, record.outcome))
    return messages


def _packet_event(record: DnsEvent) -> Event:
    """Return the event of the packet. A query under a DNS rule is a verdict of egress policy."""
    event, egress = record.event, PolicyDirection.EGRESS
    if record.outcome == DnsOutcome.DENIED:
        return event._replace(kind=EventKind.DROP, reason=DropReason.POLICY_DENIED, direction=egress)
    if record.has_rule and record.outcome in (DnsOutcome.QUERY, DnsOutcome.AUDITED):
        is_audited = record.outcome == DnsOutcome.AUDITED
        return event._replace(kind=EventKind.VERDICT, reason=0, direction=egress, audited=is_audited)
    return event


@lru_cache(maxsize=512)
def _decode_details(after_id: bytes, is_answer: bool) -> DnsDetails:
    """Decode a message without its ID, so that repeated lookups are decoded once."""
    try:
        message = parse_partial(_ID + after_id)
    except MalformedMessage:
        return DnsDetails("?", "?", is_partial=True)
    query, qtype = name_text(message.question.name) or ".", type_text(message.question.type)
    if not is_answer:
        return DnsDetails(query, qtype)
    addresses = [each for each in message.answers if each.is_address]
    aliases = [each for each in message.answers if each.type == RecordType.CNAME and each.dns_class == CLASS_IN]
    announced = int.from_bytes(after_id[4:6])  # ANCOUNT
    return DnsDetails(
        query,
        qtype,
        rcode=message.rcode,
        ips=tuple(inet_ntop(AF_INET if each.type == RecordType.A else AF_INET6, each.data) for each in addresses),
        cnames=tuple(name_text(each.data) or "." for each in aliases[:MAX_CNAMES]),
        rrtypes=tuple(type_text(each.type) for each in message.answers),
        ttl=min((each.ttl for each in (*addresses, *aliases)), default=0),
        is_partial=len(message.answers) < announced or len(aliases) > MAX_CNAMES,
    )


@dataclass(slots=True)
class _Silence:
    since_ns: int
    latest: Event
    omitted: int
    """Number of DNS events that had been lost before the silence."""
    queries: int = 0


class UnansweredLookups:
    """The queries since each pod's last answer. Times are those of CLOCK_MONOTONIC."""

    def __init__(self) -> None:
        self._pods: dict[int, _Silence] = {}
        self._omitted = 0

    def add(self, messages: Iterable[Event], omitted: int) -> None:
        """Record DNS messages. ``omitted`` counts all lost ones, which may have been answers."""
        for event in messages:
            if event.is_reply:
                self._pods.pop(event.ifindex, None)
            elif event.kind == EventKind.VERDICT:
                silence = self._pods.get(event.ifindex)
                if not silence or event.time_ns - silence.latest.time_ns > MAX_GAP_NS:
                    silence = self._pods[event.ifindex] = _Silence(event.time_ns, event, self._omitted)
                silence.latest, silence.queries = event, silence.queries + 1
        self._omitted = omitted

    def warning(self, now_ns: int, count_unanswered: Callable[[int, int], int]) -> str:
        """Return a sentence about the silent servers, or an empty string.

        Args:
            count_unanswered: Returns the kernel's count for an ifindex and a time. It must confirm
                a silence during which events were lost.
        """
        self._pods = {pod: each for pod, each in self._pods.items() if now_ns - each.latest.time_ns <= MAX_GAP_NS}
        servers = {
            ip_text(unpack_ip(each.latest.destination))
            for pod, each in self._pods.items()
            if each.queries >= MIN_QUERIES and each.latest.time_ns - each.since_ns >= MIN_SILENCE_NS
            if each.omitted == self._omitted or count_unanswered(pod, now_ns) >= MIN_QUERIES
        }
        if not servers:
            return ""
        return (
            f"DNS server {min(servers)} does not answer the lookups that DNS rules allow, so toFQDNs learns no "
            "addresses; check the server and its ingress policy"
        )
