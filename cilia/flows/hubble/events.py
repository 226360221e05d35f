"""Derives the events that Cilium would report for a flow. No I/O, and no protobuf.

The data plane reports a packet once. Hubble's clients expect a policy verdict for each side that
checked the packet, followed by a trace or a drop.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec.structs import astuple, replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_direction import traffic_direction
from cilia.contracts.flow_events import EgressVerdict, Flow, FlowKind, FlowVerdict
from cilia.flows.hubble.reasons import reason_number

DROP, TRACE, POLICY_VERDICT, L7 = 1, 4, 5, 129
"""Event types (Cilium's pkg/monitor/api)."""
POLICY_DROPS: Final = ("policy-denied", "denied-by-rule", "auth-required")
"""Drop reasons that are policy verdicts."""
TO_ENDPOINT: Final = 0
TRACE_POINTS: Final = {"pod": TO_ENDPOINT, "reset": TO_ENDPOINT, "proxy": 1, "host": 3, "overlay": 4, "uplink": 11}
"""Subtype of a trace, by next hop."""
HOOK_POINTS: Final = {"to-overlay": 4, "from-pod": 5, "from-overlay": 9, "from-uplink": 10, "to-uplink": 11}
"""Subtype of a trace by hook, for flows without a next hop, such as connection records."""


class Origin(IntEnum):
    """Distinguishes the events of one flow."""

    REPORTED = 0
    """The event has the flow's kind."""
    COMPANION = 1
    """The trace of an allowed packet, or the verdict of a denied one."""
    EGRESS = 2
    """The egress verdict of a flow between two pods of one node."""


class FlowEvent(Flow, frozen=True, gc=False):
    """One event of a flow. It always has a ``direction``, and a denial is of kind ``verdict``."""

    origin: Origin = Origin.REPORTED


def events_of(flow: Flow) -> Sequence[FlowEvent]:
    """Return the events of a flow in the order in which they happen."""
    event = FlowEvent(*astuple(flow))
    if flow.direction is None:
        return (replace(event, direction=traffic_direction(flow)),)
    if flow.is_layer7:
        return (event,)
    if flow.kind is FlowKind.VERDICT:
        is_allowed = flow.egress is not None and not flow.egress.is_ingress_audited
        verdict = replace(event, verdict=FlowVerdict.FORWARDED) if is_allowed else event
        packet = replace(event, kind=FlowKind.TRACE, verdict=FlowVerdict.FORWARDED, origin=Origin.COMPANION)
    elif flow.reason in POLICY_DROPS:
        verdict, packet = replace(event, kind=FlowKind.VERDICT, origin=Origin.COMPANION), event
    else:
        return (event,)
    return (verdict, packet) if flow.egress is None else (_egress_verdict(event, flow.egress), verdict, packet)


def main_event(flow: Flow) -> FlowEvent:
    """Return the event that has the kind and the verdict of a flow."""
    return max(reversed(events_of(flow)), key=lambda event: (event.kind is flow.kind, event.verdict is flow.verdict))


def is_redirected(event: FlowEvent) -> bool:
    """Return True for the policy verdict that sends a connection to Envoy."""
    is_allowed = event.kind is FlowKind.VERDICT and event.verdict is FlowVerdict.FORWARDED
    return is_allowed and event.next_hop == "proxy" and not event.is_reply and event.origin is not Origin.EGRESS


def event_type_of(event: Flow) -> tuple[int, int]:
    """Return Hubble's type and subtype of an event."""
    if event.is_layer7:
        return L7, 0
    match event.kind:
        case FlowKind.DROP:
            return DROP, reason_number(event)
        case FlowKind.VERDICT:
            return POLICY_VERDICT, 0
        case _:
            by_hook = TO_ENDPOINT if event.destination_id else HOOK_POINTS.get(event.hook, TO_ENDPOINT)
            return TRACE, TRACE_POINTS.get(event.next_hop, by_hook)


def _egress_verdict(event: FlowEvent, egress: EgressVerdict) -> FlowEvent:
    return replace(
        event,
        kind=FlowKind.VERDICT,
        verdict=FlowVerdict.AUDIT if egress.is_audited else FlowVerdict.FORWARDED,
        direction=Direction.EGRESS,
        reason="",
        policy=egress.policy,
        match=egress.match,
        isolated_by=egress.isolated_by,
        origin=Origin.EGRESS,
    )
