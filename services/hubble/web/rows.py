"""Formats flows as rows of the web page's table, with the same wording as the CLI. No I/O."""

from collections.abc import Sequence
from typing import Final

from cilia.client.flows.descriptions import (
    DEFAULT_DENY,
    RULE_DENY,
    by_role,
    client_name,
    describe_cause,
    describe_packet,
    describe_service,
    describe_verdict,
    name_port,
    peer_name,
    request_of,
    with_port,
)
from cilia.contracts.flow_events import TLS, Flow, FlowKind, FlowVerdict
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.tables import policy_name
from cilia.envoy.access_log import MAX_PATH
from cilia.flows.conditions import policies_of
from cilia.flows.hubble.events import events_of
from cilia.flows.selection import FlowEnd
from cilia.flows.traffic import named_pair_of
from services.hubble.web.messages import Decision, Party, Question, Row

MAX_TEXT_LENGTH: Final = 400
"""Length to which strings from a node are cut. Every valid pod or policy name fits."""


def row_of(number: int, flow: Flow, reports: Sequence[Flow] = ()) -> Row:
    """Return the row of a flow. ``reports`` are the flows that it was joined from, if any."""
    source, destination = (_flow_end(flow, *each) for each in zip(by_role(flow), named_pair_of(flow), strict=True))
    return Row(
        number=number,
        time_ms=flow.time_ns // 10**6,
        node=flow.node,
        source=source,
        destination=destination,
        port=port_of(flow),
        packet=packet_kind(flow),
        verdict=flow.verdict,
        side=flow.direction or "",
        cause=verdict_cause(flow),
        question=explain_request(flow),
        service=_clip(flow.service),
        frontend=_clip(with_port(flow.frontend, flow.frontend_port)),
        decisions=_merge_decisions(reports or (flow,)),
        is_reply=flow.is_reply,
        drops=int(flow.kind is FlowKind.DROP),
        policies=_policy_names(reports or (flow,)),
        backend_of=flow.backend_of,
    )


def _policy_names(reports: Sequence[Flow]) -> tuple[str, ...]:
    """Return the names of the deciding policies, without the cookies of unknown policies."""
    return tuple(sorted({_clip(policy_name(key)) for each in reports for key in policies_of(each) if "/" in key}))


def _merge_decisions(reports: Sequence[Flow]) -> tuple[Decision, ...]:
    """Return one decision per side. A request's decision replaces the allow of its connection."""
    sides: dict[tuple[str, str], Decision] = {}
    for each in (each for report in reports for each in _decisions(report)):
        earlier = sides.get((each.side, each.node))
        if earlier is None or earlier.verdict is FlowVerdict.FORWARDED or each.verdict is not FlowVerdict.FORWARDED:
            sides[each.side, each.node] = each
    return tuple(sides.values())


def packet_kind(flow: Flow) -> str:
    """Return the kind of a flow's packet or message."""
    if flow.http:
        return "TLS hello" if flow.http.layer == TLS else "HTTP response" if flow.is_reply else "HTTP request"
    return ("DNS answer" if flow.is_reply else "DNS query") if flow.dns else describe_packet(flow)


def _decisions(flow: Flow) -> list[Decision]:
    """Return what a flow's node decided. It checks both sides if both pods are local."""
    if flow.is_layer7:
        cause = verdict_cause(flow) if flow.http and flow.http.layer == TLS else _clip(describe_cause(flow))
        is_decided = flow.reason or (flow.direction and not flow.is_reply)
        return [Decision(flow.direction or "", flow.node, flow.verdict, cause)] if is_decided else []
    sides: list[Flow] = [event for event in events_of(flow) if event.kind is FlowKind.VERDICT]
    if not sides and flow.kind is FlowKind.DROP:
        sides = [flow]
    return [Decision(side.direction or "", side.node, side.verdict, _cause_at(side)) for side in sides]


def _cause_at(side: Flow) -> str:
    policies = ", ".join(map(policy_name, side.isolated_by or (side.policy,)))
    if side.verdict is not FlowVerdict.AUDIT or not policies:
        return verdict_cause(side)
    by = f"default ({policies})" if side.isolated_by else policies
    return _clip(f"would be denied by {by}" + (f"; {side.expired_name} has expired" if side.expired_name else ""))


def owner_kind(owner: str) -> str:
    """Return the kind in an owner's ``Kind/name``."""
    return _clip(owner.partition("/")[0])


def port_of(flow: Flow) -> str:
    """Return the server's port, or the protocol's name if it has no ports."""
    return _clip(name_port(flow) if flow.protocol.upper() in TRANSPORTS else flow.protocol.upper())


def verdict_cause(flow: Flow) -> str:
    """Return the cause of a packet's verdict; empty for a later packet of an allowed connection."""
    if flow.totals:
        return _clip(describe_verdict(flow))
    cause = describe_cause(flow) if flow.direction else flow.reason
    if flow.http:  # a long URL must not push out the cause
        return ": ".join(filter(None, (_clip(describe_packet(flow)), _clip(cause))))
    return _clip(": ".join(filter(None, (describe_packet(flow), cause))) if flow.dns else cause)


def explain_request(flow: Flow) -> Question | None:
    """Return the explanation request for a flow, or None if policy did not decide its verdict."""
    if flow.icmp_error or flow.reason not in ("", DEFAULT_DENY, RULE_DENY) or (flow.http and flow.http.gateway):
        return None
    _, destination = by_role(flow)
    names = "" if flow.expired_name else ",".join(destination.names)
    if len(names) > MAX_TEXT_LENGTH:
        names = names[:MAX_TEXT_LENGTH].rpartition(",")[0]
    query = flow.dns.query if flow.dns else ""
    request = {field: value[:MAX_PATH] for field, value in request_of(flow).items()}
    return Question(*map(_clip, (client_name(flow), peer_name(destination), name_port(flow), names, query)), **request)


def _clip(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else f"{text[:MAX_TEXT_LENGTH]}..."


def _flow_end(flow: Flow, end: FlowEnd, workload: str) -> Party:
    port = end.port if flow.protocol.upper() in TRANSPORTS else 0
    address = with_port(end.address, port)
    if end.service:
        address += f" via {_clip(describe_service(flow))}"
    name = _clip(", ".join(end.names)) or peer_name(end)
    return Party(name, workload, address, end.identity, end.labels, end.address, port, owner_kind(end.owner))
