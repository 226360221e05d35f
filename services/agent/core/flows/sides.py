"""Decodes the ingress and egress policy verdicts in a flow event. No I/O."""

from typing import Final

from cilia.abi.enums import EventKind, MatchBits, PolicyDirection, PolicyShape
from cilia.abi.structs import Event
from cilia.contracts.flow_events import PolicyMatch
from cilia.contracts.identities import Reserved

_MATCHES: Final[dict[int, tuple[PolicyMatch, PolicyMatch]]] = {
    MatchBits.NO_RULE: (PolicyMatch.NONE, PolicyMatch.NONE),
    PolicyShape.ANY: (PolicyMatch.ALL, PolicyMatch.L3_ONLY),
    PolicyShape.PROTOCOL: (PolicyMatch.PROTOCOL_ONLY, PolicyMatch.L3_PROTOCOL),
}
"""Match for any peer and for a selected peer, by shape. All other shapes are ports."""
_PORTS: Final = (PolicyMatch.L4_ONLY, PolicyMatch.L3_L4)


def split_by_direction(event: Event) -> tuple[Event, ...]:
    """Return an event as it is, or as ingress and egress events if both sides were evaluated."""
    ingress, egress = event.match
    if not (ingress and egress):
        return (event,)
    passed = event._replace(
        kind=EventKind.VERDICT,
        reason=0,
        direction=PolicyDirection.EGRESS,
        cookie=event.egress_cookie,
        audited=bool(egress & MatchBits.AUDITED),
    )
    return event._replace(audited=bool(ingress & MatchBits.AUDITED)), passed


def is_host_verdict(event: Event) -> bool:
    """Return True if the node's host policy decided an event."""
    subject = (event.direction == PolicyDirection.EGRESS) == bool(event.is_reply)
    return event.identity[subject] == Reserved.HOST and bool(event.match[event.direction])


def match_of(event: Event) -> PolicyMatch:
    """Return the match type, such as L3-only or L3/L4, of the rule that decided an event."""
    if bits := event.match[event.direction]:
        return _MATCHES.get(bits & MatchBits.SHAPE, _PORTS)[bool(bits & MatchBits.PEER)]
    is_exempt = not (event.reason or event.cookie or event.audited)  # a pod reaches itself through a Service
    return PolicyMatch.ALL if is_exempt else PolicyMatch.NONE
