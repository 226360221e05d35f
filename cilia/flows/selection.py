"""Matches flows against the filters of a client such as ``cilia observe``. No I/O.

Agents use it for live and recent flows, and the CLI for recorded flows.
"""

import re
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from ipaddress import ip_address, ip_network
from itertools import chain
from typing import Final, NamedTuple

from msgspec.structs import astuple, replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_direction import ALL_KINDS, has_direction
from cilia.contracts.flow_events import (
    ANY_PEER,
    ANY_WITH_DNS,
    ANY_WITH_HTTP,
    DNS,
    HTTP,
    TLS,
    Flow,
    FlowFilter,
    FlowKind,
    ObserveFlows,
    PeerFilter,
    layer_of,
)
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import workload_of
from cilia.contracts.protocols import protocol_name
from cilia.flows.conditions import PREFIXES, compile_flow_condition
from cilia.model.http.flow_conditions import compile_condition

MAX_VALUES: Final = 512
_NAME_PATTERN: Final = re.compile(r"[a-z0-9_*-]+(\.[a-z0-9_*-]+)*")
_OPPOSITE_FIELDS: Final = {
    one + field: other + field
    for one, other in (("source", "destination"), ("destination", "source"))
    for field in ("", "_port", "_identity", "_endpoint", "_labels", "_id", "_names", "_owner")
}
_address = lru_cache(maxsize=1024)(ip_address)


class FlowEnd(NamedTuple):
    """Sender or receiver of a flow's packet."""

    address: str
    port: int
    identity: int
    pod: str
    labels: tuple[str, ...]
    service: str = ""
    names: tuple[str, ...] = ()
    owner: str = ""
    """``Kind/name`` of the pod's workload; empty if the runtime did not report it."""
    backend_of: tuple[str, ...] = ()

    @property
    def services(self) -> tuple[str, ...]:
        """The Service that the client called, or else those that it may have called."""
        return self.backend_of or (self.service,)

    @property
    def workload(self) -> str:
        """``namespace/name`` of the pod's workload; empty if the end is not a known pod."""
        return workload_of(self.pod, self.owner)

    @property
    def cluster(self) -> str:
        """The pod's remote cluster; empty for a local pod, and for an end that is not a pod."""
        return cluster_in(self.labels)


def ends_of(flow: Flow) -> tuple[FlowEnd, FlowEnd]:
    """Return a flow's source and its destination."""
    return _source_of(flow), _destination_of(flow)


def _source_of(flow: Flow) -> FlowEnd:
    fields = (
        flow.source,
        flow.source_port,
        flow.source_identity,
        flow.source_endpoint,
        flow.source_labels,
        flow.service if flow.is_reply else "",
        flow.source_names,
        flow.source_owner,
        flow.backend_of if flow.is_reply else (),
    )
    return tuple.__new__(FlowEnd, fields)  # faster than the constructor


def _destination_of(flow: Flow) -> FlowEnd:
    fields = (
        flow.destination,
        flow.destination_port,
        flow.destination_identity,
        flow.destination_endpoint,
        flow.destination_labels,
        "" if flow.is_reply else flow.service,
        flow.destination_names,
        flow.destination_owner,
        () if flow.is_reply else flow.backend_of,
    )
    return tuple.__new__(FlowEnd, fields)


def swap_ends(flow: Flow) -> Flow:
    """Return a flow as if the other end of its connection had sent it."""
    swapped = {field: getattr(flow, other) for field, other in _OPPOSITE_FIELDS.items()}
    return replace(flow, is_reply=not flow.is_reply, **swapped)


def name_pattern(text: str) -> str:
    """Return a filter's pattern for DNS names in lower case and without the final dot.

    Raises:
        ValueError: It is not a DNS name with optional wildcards.
    """
    pattern = text.strip().lower().removesuffix(".")
    if len(pattern) > 253 or not _NAME_PATTERN.fullmatch(pattern):
        raise ValueError(f"{text!r} is not a DNS name or a pattern such as *.example.com")
    return pattern


class PeerSelection:
    """A compiled filter on the source or the destination of flows."""

    def __init__(self, wanted: PeerFilter) -> None:
        self._wanted = wanted
        self._is_any = wanted == ANY_PEER
        self._is_pod = _compile_names(wanted.pods)
        self._is_service = _compile_names(wanted.services)
        self._is_workload = _compile_names(wanted.workloads)
        self._prefixes = tuple(map(ip_network, wanted.prefixes))
        self._names = tuple(map(name_pattern, wanted.names))
        selectors = tuple(map(LabelSelector.parse, wanted.labels))
        self._selects = lru_cache(256)(lambda labels: any(each.selects(labels) for each in selectors))

    def matches(self, end: FlowEnd) -> bool:
        """Return True if a source or destination matches the filter."""
        wanted = self._wanted
        return self._is_any or (
            (not wanted.ports or end.port in wanted.ports)
            and (not wanted.identities or end.identity in wanted.identities)
            and (not wanted.pods or self._is_pod(end.pod))
            and (not wanted.services or any(map(self._is_service, end.services)))
            and (not wanted.workloads or self._is_workload(end.workload))
            and (not self._prefixes or any(end.address and _address(end.address) in each for each in self._prefixes))
            and (not wanted.labels or self._selects(end.labels))
            and (not self._names or any(fnmatchcase(name, each) for name in end.names for each in self._names))
        )


class _Filter:
    def __init__(self, wanted: FlowFilter) -> None:
        self._wanted = wanted
        self._is_of_all_kinds = wanted.kinds == ALL_KINDS
        self._kinds = () if self._is_of_all_kinds else wanted.kinds
        self._protocols = {protocol_name(number).lower() for number in wanted.protocols}
        self._queries = tuple(map(name_pattern, wanted.queries))
        self._conditions = [compile_condition(each) for each in wanted.headers if layer_of(each) in (HTTP, TLS)]
        self._of_flow = [compile_flow_condition(each) for each in wanted.headers if each.startswith(PREFIXES)]
        peers = (wanted.source, wanted.destination, wanted.either)
        self._source, self._destination, self._either = (
            None if each == ANY_PEER else PeerSelection(each) for each in peers
        )

    def matches(self, flow: Flow) -> bool:
        wanted = self._wanted
        return (
            (not wanted.verdicts or flow.verdict in wanted.verdicts)
            and (not self._kinds or (flow.kind in self._kinds and (flow.kind is FlowKind.DROP or not flow.is_layer7)))
            and (not wanted.nodes or flow.node in wanted.nodes)
            and (not wanted.families or (bool(flow.source or flow.destination) and flow.family in wanted.families))
            and (not wanted.headers or flow.header in wanted.headers or self._meets_condition(flow))
            and (not self._queries or any(flow.dns and fnmatchcase(flow.dns.query, each) for each in self._queries))
            and (not wanted.reasons or flow.reason in wanted.reasons)
            and (not wanted.tcp_flags or any(flow.tcp_flags & each == each for each in wanted.tcp_flags))
            and (not self._protocols or flow.protocol in self._protocols)
            and wanted.is_reply in (None, flow.is_reply)
            and (wanted.direction is None or self._has_direction(flow, wanted.direction))
            and (not self._source or self._source.matches(_source_of(flow)))
            and (not self._destination or self._destination.matches(_destination_of(flow)))
            and (
                not self._either
                or self._either.matches(_source_of(flow))
                or self._either.matches(_destination_of(flow))
            )
        )

    def _meets_condition(self, flow: Flow) -> bool:
        if self._of_flow and any(holds(flow) for holds in self._of_flow):
            return True
        if flow.http is not None:
            return any(holds(flow.http) for holds in self._conditions)
        return flow.dns is not None and DNS in self._wanted.headers

    def _has_direction(self, flow: Flow, direction: Direction) -> bool:
        return has_direction(flow, direction) if self._is_of_all_kinds else flow.direction == direction


class Selection:
    """The compiled filters of an observer.

    Raises:
        ValueError: A filter has an invalid value, such as a prefix or a label selector.
    """

    def __init__(self, wanted: ObserveFlows) -> None:
        groups = [group for group in (wanted.filters, *wanted.required) if FlowFilter() not in group]
        self._groups = [[*map(_Filter, group)] for group in groups]
        self._excluded = [*map(_Filter, wanted.excluded)]
        self._wants_dns, self._wants_http = wanted.wants_dns, wanted.wants_http

    def matches(self, flow: Flow) -> bool:
        """Return True if a flow matches the filters."""
        if (flow.dns is not None and not self._wants_dns) or (flow.http is not None and not self._wants_http):
            return False
        for group in self._groups:  # plain loops, because generators cost more than most filters
            for each in group:
                if each.matches(flow):
                    break
            else:
                return False
        return not (self._excluded and any(each.matches(flow) for each in self._excluded))

    def select(self, flows: Sequence[Flow]) -> Sequence[Flow]:
        """Return the flows that match the filters."""
        if self._groups or self._excluded:
            return [*filter(self.matches, flows)]
        if not self._wants_http:
            flows = [flow for flow in flows if flow.http is None]
        return flows if self._wants_dns else [flow for flow in flows if flow.dns is None]


def size_problem(wanted: ObserveFlows) -> str:
    """Return why the filters are too large for agents to evaluate; empty if they are not."""
    required = [
        *wanted.required[:-2],
        *(each for each in wanted.required[-2:] if each not in (ANY_WITH_DNS, ANY_WITH_HTTP)),
    ]
    filters = chain(wanted.filters, wanted.excluded, *required)
    values = len(required) + sum(1 + _count_values(each) for each in filters)
    return (
        f"the request has {values} filters and values, more than the limit of {MAX_VALUES}"
        if values > MAX_VALUES
        else ""
    )


def _count_values(wanted: FlowFilter | PeerFilter) -> int:
    fields = astuple(wanted)
    listed = sum(1 + str(value).count(",") for field in fields if isinstance(field, tuple) for value in field)
    return listed + sum(_count_values(field) for field in fields if isinstance(field, PeerFilter))


def _compile_names(patterns: Sequence[str]) -> Callable[[str], bool]:
    """Return a test for ``namespace/name``, with the patterns of :attr:`PeerFilter.pods`."""
    exact = {each for each in patterns if not each.endswith("*")}
    starts = tuple(each[:-1] for each in patterns if each.endswith("*"))
    has_any_namespace = any(each.startswith("/") for each in patterns)

    def matches(name: str) -> bool:
        if name in exact or name.startswith(starts):
            return True
        if not has_any_namespace or (at := name.find("/")) < 0:
            return False
        return name[at:] in exact or name.startswith(starts, at)

    return matches
