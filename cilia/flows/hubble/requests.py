"""Translates Hubble's GetFlows and GetAgentEvents requests into queries for
:mod:`cilia.flows.relay`.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

import msgspec
from google.protobuf.unknown_fields import UnknownFieldSet

from cilia.contracts.flow_events import Flow, FlowFilter, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.flows.hubble.checks import read_checks
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.event_filters import EventFilter
from cilia.flows.hubble.events import FlowEvent, Origin, events_of
from cilia.flows.hubble.filters import read_filter, read_http_conditions
from cilia.flows.hubble.flows import Response
from cilia.flows.hubble.schema import Proto, message_class
from cilia.flows.relay.live import FLOWS_PER_SECOND
from cilia.flows.relay.query import FlowQuery
from cilia.flows.selection import Selection, size_problem
from cilia.runtime.errors import BadInput

ALL_FLOWS: Final = 1 << 31
"""A count of at least this value means all flows. ``--all`` sends the largest possible count."""
MAX_FILTERS: Final = 64
MIN_RATE: Final = 1000
_NO_ORIGINS: Final = frozenset[Origin]()


class _Filter:
    def __init__(self, given: Proto) -> None:
        if unknown := UnknownFieldSet(given):  # ignoring a field would select the wrong flows
            raise BadInput("filter", f"this server does not support protobuf field number {unknown[0].field_number}")
        self.of_packets = tuple(read_filter(given))
        self.of_events = EventFilter(given)
        self.checks = tuple(read_checks(given))
        further = tuple((FlowFilter(headers=each),) for each in read_http_conditions(given)[1:])
        self.needs_relay = bool(self.checks or further)
        self._selection = Selection(ObserveFlows(self.of_packets, required=further).with_layer7())
        self._is_any_packet = FlowFilter() in self.of_packets

    def origins(self, flow: Flow, encoder: FlowEncoder) -> frozenset[Origin]:
        found = self.of_events.origins(flow)
        if not (found and (self._is_any_packet or self._selection.matches(flow))):
            return _NO_ORIGINS
        if not self.checks:
            return found
        return frozenset(
            each for each in found if self._passes_checks(Response.FromString(encoder.pack(flow, (each,))[0]).flow)
        )

    def _passes_checks(self, encoded: Proto) -> bool:
        return all(check(encoded) for check in self.checks)


class EventSelection:
    """Applies the allowlist and the denylist of a Hubble request to events.

    Args:
        encoder: An encoder without a field mask.

    Attributes:
        wanted: Filters for agents, which pass at least the flows that have a selected event.
        is_exact: The agents' filters are sufficient, so no further filtering is needed.
        origins_of_sent: Returns :meth:`origins` faster, for a flow that ``wanted`` has passed.

    Raises:
        BadInput: A field is invalid, or the filters exceed a limit.
    """

    def __init__(self, allow: Sequence[Proto], deny: Sequence[Proto], encoder: FlowEncoder) -> None:
        if (count := len(allow) + len(deny)) > MAX_FILTERS:
            raise BadInput("whitelist, blacklist", f"{count} filters exceed the limit of {MAX_FILTERS}")
        self._allow, self._deny = [*map(_Filter, allow or [message_class("flow.FlowFilter")()])], [*map(_Filter, deny)]
        self._encoder = encoder
        self.is_exact = all(each.of_events.is_empty and not each.needs_relay for each in (*self._allow, *self._deny))
        first = self._allow[0].of_events
        is_uniform = not deny and all(
            each.of_events.conditions == first.conditions and not each.needs_relay for each in self._allow
        )
        self.origins_of_sent = first.origins if is_uniform else self.origins
        self.wanted = self._agent_filters(EventFilter.narrow_to_any)
        if size_problem(self.wanted):  # narrowing adds values, and is optional
            self.wanted = self._agent_filters(lambda _, base: [base])
        if reason := size_problem(self.wanted):
            raise BadInput("whitelist, blacklist", reason)

    def _agent_filters(self, narrow: Callable[[EventFilter, FlowFilter], list[FlowFilter]]) -> ObserveFlows:
        allowed = (narrow(each.of_events, base) for each in self._allow for base in each.of_packets)
        denied = (
            each.of_events.certain(base) for each in self._deny if not each.needs_relay for base in each.of_packets
        )
        return ObserveFlows(tuple(chain(*allowed)), excluded=tuple(chain(*denied))).with_layer7()

    def events(self, flow: Flow) -> Sequence[FlowEvent]:
        """Return the selected events of a flow."""
        origins = self.origins(flow)
        return [each for each in events_of(flow) if each.origin in origins] if origins else ()

    def origins(self, flow: Flow) -> frozenset[Origin]:
        """Return which events of a flow are selected; none if its numbers cannot be encoded."""
        found = _NO_ORIGINS
        try:
            for each in self._allow:
                found |= each.origins(flow, self._encoder)
            for each in self._deny if found else ():
                found -= each.origins(flow, self._encoder)
        except ValueError:
            return _NO_ORIGINS
        return found


def read_time_range(request: Proto) -> FlowQuery:
    """Return a query with the time range and the count of a request for flows or events.

    Raises:
        BadInput: The request's fields contradict each other.
    """
    if request.first and request.follow:
        raise BadInput("first", "cannot be combined with follow")
    since_ns, until_ns = (_read_time(request, field) for field in ("since", "until"))
    if 0 < until_ns < since_ns:
        raise BadInput("until", "is before since")
    number, oldest_first = (0, True) if request.number >= ALL_FLOWS else (request.number, request.first)
    return FlowQuery(ObserveFlows(), number, oldest_first, since_ns, until_ns, request.follow)


def read_query(request: Proto, nodes: Collection[NodeName], selection: EventSelection) -> FlowQuery:
    """Return the query for the flows that have the events of a GetFlowsRequest.

    Raises:
        BadInput: Its fields contradict each other.
    """
    named = _named_nodes(request.whitelist, nodes)
    rate = max(MIN_RATE, FLOWS_PER_SECOND // max(1, len(named or nodes)))
    wanted = msgspec.structs.replace(selection.wanted, nodes=named, rate=rate)
    keeps = None if selection.is_exact else selection.origins_of_sent
    return replace(read_time_range(request), wanted=wanted, keeps=keeps)


def _named_nodes(filters: Sequence[Proto], nodes: Collection[NodeName]) -> tuple[NodeName, ...]:
    """Return the nodes to which the filters restrict a query. An empty tuple means all nodes."""
    named = {NodeName(text.rpartition("/")[2]) for each in filters for text in each.node_name or ("*",)}
    return tuple(sorted(named)) if named.issubset(nodes) else ()


def _read_time(request: Proto, field: str) -> int:
    time = getattr(request, field)
    return int(min(max(1, time.seconds * 10**9 + time.nanos), (1 << 63) - 1)) if request.HasField(field) else 0
