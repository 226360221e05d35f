"""Converts the DNS messages that the BPF programs report in cilia_dns_events into flows. No I/O."""

from functools import lru_cache
from socket import AF_INET, AF_INET6, inet_ntop
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.abi.enums import DnsOutcome, DropReason, EventKind, PolicyDirection
from cilia.abi.structs import DnsEvent, Event
from cilia.contracts.flow_events import DnsDetails, Flow, FlowKind
from cilia.model.dns.message import CLASS_IN, MalformedMessage, RecordType, name_text, parse_partial, type_text

MAX_CNAMES: Final = 8
"""Limits the size of a flow, because a CNAME of 14 bytes can expand to 253 characters."""
_REASONS: Final[dict[int, str]] = {DnsOutcome.TOO_LONG: "dns-too-long", DnsOutcome.NO_ROOM: "dns-no-room"}
_ID: Final = bytes(2)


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
