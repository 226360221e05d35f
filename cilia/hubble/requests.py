"""Requests for flows and events as queries of the relay. Pure."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from google.protobuf.unknown_fields import UnknownFieldSet

from cilia.contracts.flow_events import Flow, FlowFilter, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.errors import BadInput
from cilia.hubble.checks import read_checks
from cilia.hubble.filters import read_filter
from cilia.hubble.flows import FlowEncoder
from cilia.hubble.schema import Proto
from cilia.relay.live import FLOWS_PER_SECOND
from cilia.relay.query import FlowQuery
from cilia.selection import Selection, too_costly

ALL: Final = 1 << 31
"""Number from which on all flows are meant: ``--all`` is the largest there is."""
MAX_FILTERS: Final = 64
MIN_RATE: Final = 1000


class _Filter:
    def __init__(self, given: Proto) -> None:
        if unknown := UnknownFieldSet(given):  # to pass it over would show what isn't wanted
            raise BadInput("filter", f"unknown field number {unknown[0].field_number}")
        self.at_agents = tuple(read_filter(given))
        self.checks = tuple(read_checks(given))
        self._selection = Selection(ObserveFlows(self.at_agents).with_dns())

    def matches(self, flow: Flow, encoded: Proto) -> bool:
        return self._selection.matches(flow) and all(check(encoded) for check in self.checks)


def read_span(request: Proto) -> FlowQuery:
    """Return of when a request wants how many, be it flows or events.

    Raises:
        BadInput: Its fields contradict each other.
    """
    if request.first and request.follow:
        raise BadInput("first", "cannot be combined with follow")
    since_ns, until_ns = (_time(request, field) for field in ("since", "until"))
    if 0 < until_ns < since_ns:
        raise BadInput("until", "is before since")
    number, oldest_first = (0, True) if request.number >= ALL else (request.number, request.first)
    return FlowQuery(ObserveFlows(), number, oldest_first, since_ns, until_ns, request.follow)


def read_query(request: Proto, nodes: Collection[NodeName], encoder: FlowEncoder) -> FlowQuery:
    """Return what a GetFlowsRequest asks for.

    Args:
        encoder: One without a mask.

    Raises:
        BadInput: Names the field that makes no sense.
    """
    if (count := len(request.whitelist) + len(request.blacklist)) > MAX_FILTERS:
        raise BadInput("whitelist, blacklist", f"{count} filters exceed the limit of {MAX_FILTERS}")
    allowing, denying = [*map(_Filter, request.whitelist)], [*map(_Filter, request.blacklist)]
    named = _named_nodes(request.whitelist, nodes)
    wanted = ObserveFlows(
        tuple(each for some in allowing for each in some.at_agents) if allowing else (FlowFilter(),),
        named,
        rate=max(MIN_RATE, FLOWS_PER_SECOND // max(1, len(named or nodes))),
        excluded=tuple(each for some in denying if not some.checks for each in some.at_agents),
    ).with_dns()

    def keeps(flow: Flow) -> bool:
        try:
            encoded = encoder.encode(flow).flow
            is_allowed = not allowing or any(each.matches(flow, encoded) for each in allowing)
            return is_allowed and not any(each.matches(flow, encoded) for each in denying)
        except ValueError:  # a node's nonsense
            return False

    if reason := too_costly(wanted):
        raise BadInput("whitelist, blacklist", reason)
    has_checks = any(each.checks for each in (*allowing, *denying))
    return replace(read_span(request), wanted=wanted, keeps=keeps if has_checks else None)


def _named_nodes(filters: Sequence[Proto], nodes: Collection[NodeName]) -> tuple[NodeName, ...]:
    """Return the only nodes that have to be asked; none: all."""
    named = {NodeName(text.rpartition("/")[2]) for each in filters for text in each.node_name or ("*",)}
    return tuple(sorted(named)) if named.issubset(nodes) else ()


def _time(request: Proto, field: str) -> int:
    time = getattr(request, field)
    return int(min(max(1, time.seconds * 10**9 + time.nanos), (1 << 63) - 1)) if request.HasField(field) else 0
