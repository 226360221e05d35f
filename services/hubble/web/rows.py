"""Formats flows as rows of the page's table, with the same wording as the CLI. No I/O."""

from typing import Final

from cilia.commands.observe.words import (
    BY_DEFAULT,
    BY_RULE,
    by_role,
    describe_cause,
    describe_packet,
    describe_service,
    describe_verdict,
    name_end,
    name_port,
    with_port,
)
from cilia.contracts.flow_events import Flow
from cilia.contracts.protocols import TRANSPORTS
from cilia.selection import End
from cilia.traffic import named_pair_of
from services.hubble.web.messages import Party, Question, Row

MAX_TEXT_LENGTH: Final = 400
"""Characters of a node's text that a link keeps; every name of a pod or policy fits."""


def row_of(number: int, flow: Flow) -> Row:
    """Return the row of a flow."""
    source, destination = (_party(flow, *each) for each in zip(by_role(flow), named_pair_of(flow), strict=True))
    return Row(
        number=number,
        time_ms=flow.time_ns // 10**6,
        node=flow.node,
        source=source,
        destination=destination,
        port=port_of(flow),
        packet=("DNS answer" if flow.is_reply else "DNS query") if flow.dns else describe_packet(flow),
        verdict=flow.verdict,
        side=flow.direction or "",
        cause=cause_of(flow),
        question=question_of(flow),
    )


def port_of(flow: Flow) -> str:
    """Return the port that a flow was begun to; of a protocol without ports, its name."""
    return _cut(name_port(flow) if flow.protocol.upper() in TRANSPORTS else flow.protocol.upper())


def cause_of(flow: Flow) -> str:
    """Return why a packet had its fate; nothing for one that merely followed its flow."""
    if flow.totals:
        return _cut(describe_verdict(flow))
    cause = describe_cause(flow) if flow.direction else flow.reason
    return _cut(": ".join(filter(None, (describe_packet(flow), cause))) if flow.dns else cause)


def question_of(flow: Flow) -> Question | None:
    """Return what to ask the policies about a flow; None if its fate wasn't up to them."""
    if flow.icmp_error or flow.reason not in ("", BY_DEFAULT, BY_RULE):
        return None
    source, destination = by_role(flow)
    names = "" if flow.expired_name else ",".join(destination.names)
    if len(names) > MAX_TEXT_LENGTH:
        names = names[:MAX_TEXT_LENGTH].rpartition(",")[0]
    query = flow.dns.query if flow.dns else ""
    return Question(*map(_cut, (name_end(source), name_end(destination), name_port(flow), names, query)))


def _cut(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else f"{text[:MAX_TEXT_LENGTH]}..."


def _party(flow: Flow, end: End, workload: str) -> Party:
    address = with_port(end.address, end.port) if flow.protocol.upper() in TRANSPORTS else end.address
    if end.service:
        address += f" via {_cut(describe_service(flow))}"
    return Party(_cut(", ".join(end.names)) or name_end(end), workload, address, end.identity, end.labels)
