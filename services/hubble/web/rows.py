"""Formats flows as rows of the web page's table, with the same wording as the CLI. No I/O."""

from collections.abc import Sequence
from typing import Final

from cilia.client.flows.descriptions import (
    BY_DEFAULT,
    BY_RULE,
    by_role,
    describe_cause,
    describe_packet,
    describe_service,
    describe_verdict,
    name_end,
    name_port,
    request_of,
    with_port,
)
from cilia.contracts.flow_events import TLS, Flow, FlowKind, FlowVerdict
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.tables import policy_name
from cilia.flows.selection import End
from cilia.flows.traffic import named_pair_of
from cilia.hubble.events import events_of
from cilia.proxy.access_log import MAX_PATH
from services.hubble.web.messages import Decision, Party, Question, Row

MAX_TEXT_LENGTH: Final = 400
"""Length to which strings from a node are cut. Every valid pod or policy name fits."""


def row_of(number: int, flow: Flow, reports: Sequence[Flow] = ()) -> Row:
    """Return the row of a flow. ``reports`` are the flows that it was joined from, if any."""
    source, destination = (_party(flow, *each) for each in zip(by_role(flow), named_pair_of(flow), strict=True))
    return Row(
        number=number,
        time_ms=flow.time_ns // 10**6,
        node=flow.node,
        source=source,
        destination=destination,
        port=port_of(flow),
        packet=packet_of(flow),
        verdict=flow.verdict,
        side=flow.direction or "",
        cause=cause_of(flow),
        question=question_of(flow),
        service=_cut(flow.service),
        frontend=_cut(with_port(flow.frontend, flow.frontend_port)),
        decisions=tuple(each for report in reports or (flow,) for each in _decisions(report)),
        is_reply=flow.is_reply,
        drops=int(flow.kind is FlowKind.DROP),
    )


def packet_of(flow: Flow) -> str:
    """Return the kind of a flow's packet or message."""
    if flow.http:
        return "TLS hello" if flow.http.layer == TLS else "HTTP response" if flow.is_reply else "HTTP request"
    return ("DNS answer" if flow.is_reply else "DNS query") if flow.dns else describe_packet(flow)


def _decisions(flow: Flow) -> list[Decision]:
    """Return what a flow's node decided. It checks both sides if both pods are local."""
    if flow.http:
        return [] if flow.is_reply else [Decision(flow.direction or "", flow.node, flow.verdict, cause_of(flow))]
    is_local = bool(flow.source_id and flow.destination_id)
    if flow.verdict is FlowVerdict.AUDIT and is_local and not flow.next_hop:  # an older agent does not report the side
        return [Decision("", flow.node, flow.verdict, cause_of(flow))]
    sides: list[Flow] = [event for event in events_of(flow) if event.kind is FlowKind.VERDICT]
    if not sides and flow.kind is FlowKind.DROP:
        sides = [flow]
    return [Decision(side.direction or "", side.node, side.verdict, _cause_at(side)) for side in sides]


def _cause_at(side: Flow) -> str:
    policies = ", ".join(map(policy_name, side.isolated_by or (side.policy,)))
    if side.verdict is not FlowVerdict.AUDIT or not policies:
        return cause_of(side)
    by = f"default ({policies})" if side.isolated_by else policies
    return _cut(f"would be denied by {by}" + (f"; {side.expired_name} has expired" if side.expired_name else ""))


def kind_of(owner: str) -> str:
    """Return the kind in an owner's ``Kind/name``."""
    return _cut(owner.partition("/")[0])


def port_of(flow: Flow) -> str:
    """Return the server's port, or the protocol's name if it has no ports."""
    return _cut(name_port(flow) if flow.protocol.upper() in TRANSPORTS else flow.protocol.upper())


def cause_of(flow: Flow) -> str:
    """Return the cause of a packet's verdict; empty for a later packet of an allowed connection."""
    if flow.totals:
        return _cut(describe_verdict(flow))
    cause = describe_cause(flow) if flow.direction else flow.reason
    if flow.http:  # a long URL must not push out the cause
        return ": ".join(filter(None, (_cut(describe_packet(flow)), _cut(cause))))
    return _cut(": ".join(filter(None, (describe_packet(flow), cause))) if flow.dns else cause)


def question_of(flow: Flow) -> Question | None:
    """Return the explanation request for a flow, or None if policy did not decide its verdict."""
    if flow.icmp_error or flow.reason not in ("", BY_DEFAULT, BY_RULE):
        return None
    source, destination = by_role(flow)
    names = "" if flow.expired_name else ",".join(destination.names)
    if len(names) > MAX_TEXT_LENGTH:
        names = names[:MAX_TEXT_LENGTH].rpartition(",")[0]
    query = flow.dns.query if flow.dns else ""
    request = {field: value[:MAX_PATH] for field, value in request_of(flow).items()}
    return Question(*map(_cut, (name_end(source), name_end(destination), name_port(flow), names, query)), **request)


def _cut(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else f"{text[:MAX_TEXT_LENGTH]}..."


def _party(flow: Flow, end: End, workload: str) -> Party:
    port = end.port if flow.protocol.upper() in TRANSPORTS else 0
    address = with_port(end.address, port)
    if end.service:
        address += f" via {_cut(describe_service(flow))}"
    name = _cut(", ".join(end.names)) or name_end(end)
    return Party(name, workload, address, end.identity, end.labels, end.address, port, kind_of(end.owner))
