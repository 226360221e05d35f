"""Applies the verdict, drop reason, direction and event type of Hubble's FlowFilter. No I/O.

One Cilia flow can become several Hubble events, which differ in these fields. Agents filter only
flows. They send every flow that may have a matching event, and omit a flow for the denylist only if
all of its events match. The server of Hubble's API then filters the individual events.
"""

from typing import Final

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowFilter, FlowKind, FlowVerdict
from cilia.flows.hubble.events import (
    DROP,
    L7,
    POLICY_DROPS,
    POLICY_VERDICT,
    TRACE,
    FlowEvent,
    Origin,
    event_type_of,
    events_of,
    is_redirected,
)
from cilia.flows.hubble.filters import only_layer7
from cilia.flows.hubble.reasons import REASON_NAMES, reason_number
from cilia.flows.hubble.schema import Proto

VERDICTS: Final = {1: FlowVerdict.FORWARDED, 2: FlowVerdict.DROPPED, 4: FlowVerdict.AUDIT}
REDIRECTED: Final = 5
"""Agents do not distinguish this verdict from FORWARDED, so a FORWARDED filter matches both."""
DIRECTIONS: Final = {1: Direction.INGRESS, 2: Direction.EGRESS}
KINDS: Final = {
    DROP: {FlowKind.DROP},
    TRACE: {FlowKind.TRACE, FlowKind.VERDICT},
    POLICY_VERDICT: {FlowKind.VERDICT, FlowKind.DROP},
}
"""Kinds of the flows that can have an event of a type."""
CACHE_SIZE: Final = 1024


class EventFilter:
    """The verdicts, drop reasons, directions and event types of one filter."""

    def __init__(self, given: Proto) -> None:
        self._verdicts = {*map(VERDICTS.get, given.verdict)}
        self._wants_redirected = REDIRECTED in given.verdict
        self._reasons = {*given.drop_reason_desc}
        self._directions = {*map(DIRECTIONS.get, given.traffic_direction)}
        self._types = {(each.type, each.sub_type if each.match_sub_type else None) for each in given.event_type}
        self._origins: dict[object, frozenset[Origin]] = {}
        self.conditions = self._verdicts, self._wants_redirected, self._reasons, self._directions, self._types
        self.is_empty = not any(self.conditions)

    def origins(self, flow: Flow) -> frozenset[Origin]:
        """Return which events of a flow match."""
        key = (  # all that determines the type, verdict and direction of the events
            flow.kind,
            flow.verdict,
            flow.reason,
            flow.direction,
            flow.egress,
            flow.is_reply,
            flow.hook,
            flow.next_hop,
            not flow.source_id,
            not flow.destination_id,
            flow.dns is None,
            flow.http is None,
            flow.reason and flow.family,
        )
        if (found := self._origins.get(key)) is None:
            if len(self._origins) >= CACHE_SIZE:
                self._origins.clear()
            found = self._origins[key] = frozenset(each.origin for each in events_of(flow) if self._matches(each))
        return found

    def _matches(self, event: FlowEvent) -> bool:
        """Return True if an event has one of the values of each field."""
        return (
            (not self._verdicts or event.verdict in self._verdicts or (self._wants_redirected and is_redirected(event)))
            and (not self._directions or event.direction in self._directions)
            and (not self._reasons or (bool(event.reason) and reason_number(event) in self._reasons))
            and (not self._types or self._has_type(*event_type_of(event)))
        )

    def _has_type(self, number: int, subtype: int) -> bool:
        return not self._types.isdisjoint(((number, None), (number, subtype), (0, None), (0, subtype)))

    def narrow_to_any(self, base: FlowFilter) -> list[FlowFilter]:
        """Narrow a filter to the flows that may have a matching event."""
        verdicts = {*filter(None, self._verdicts)}
        if self._wants_redirected:
            verdicts.add(FlowVerdict.FORWARDED)
        if self._verdicts and not verdicts:
            return []
        if FlowVerdict.FORWARDED in verdicts:
            verdicts.add(FlowVerdict.AUDIT)  # the trace of an audited packet
        reasons = () if 0 in self._reasons else sorted(REASON_NAMES.get(each, "unknown") for each in self._reasons)
        narrowed = replace(base, verdicts=tuple(sorted(verdicts)), reasons=tuple(reasons))
        types = {number for number, _ in self._types} or {0}
        kinds = tuple(sorted(set[FlowKind]().union(*(KINDS.get(each, ()) for each in types))))
        of_types = [replace(narrowed, kinds=kinds)] * bool(kinds) + (only_layer7(narrowed) if L7 in types else [])
        filters = [narrowed] if 0 in types else of_types
        if verdicts and FlowVerdict.DROPPED not in verdicts and types & {0, POLICY_VERDICT}:
            filters.append(
                replace(base, reasons=POLICY_DROPS, direction=Direction.INGRESS)
            )  # it may have passed egress
        return filters

    def certain(self, base: FlowFilter) -> list[FlowFilter]:
        """Narrow a filter to flows of which every event matches."""
        if self._reasons or self._directions or (self._verdicts and FlowVerdict.FORWARDED not in self._verdicts):
            return []
        narrowed = replace(base, verdicts=(FlowVerdict.FORWARDED,)) if self._verdicts else base
        if not self._types:
            return [narrowed]
        traces = [replace(narrowed, kinds=(FlowKind.TRACE,))] if (TRACE, None) in self._types else []
        return traces + (only_layer7(narrowed) if (L7, None) in self._types else [])
