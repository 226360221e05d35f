"""Merges two nodes' flows for the same connection into one row of the web page's table. No I/O.

The client's node knows the egress verdict and the Service. The server's node knows the ingress
verdict. Both report the same addresses and ports, because flows are reported after DNAT. Only
Envoy, under an egress rule, continues a connection from other source ports.
"""

import itertools
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.identities import is_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import cluster_in
from cilia.envoy.access_log import ENVOY_PORTS
from cilia.flows.traffic import continues_to_pod

MAX_CONNECTIONS: Final = 4096
WAIT_SECONDS: Final = 0.5
"""Time for which a row waits for the other node, so that it is not first shown as forwarded."""
RETRY_NS: Final = 70 * 10**9
"""Maximum time between two flows of one row. Linux retransmits a SYN after up to 64 s."""
_SEVERITY: Final = {FlowVerdict.FORWARDED: 0, FlowVerdict.AUDIT: 1, FlowVerdict.DROPPED: 2}

Ends = tuple[str, str, int, str, int]
"""Protocol, and the address and port of the client and of the server."""


def ends_key(flow: Flow) -> Ends:
    """Return the key of a flow's connection, which is the same for a reply."""
    if flow.is_reply:
        return flow.protocol, flow.destination, flow.destination_port, flow.source, flow.source_port
    return flow.protocol, flow.source, flow.source_port, flow.destination, flow.destination_port


def route_of(ends: Ends) -> Ends:
    """Return the key that a client's TCP connection shares with Envoy's connections for it."""
    return (*ends[:2], 0, *ends[3:]) if ends[0] == "tcp" else ends


def may_be_from_envoy(ends: Ends) -> bool:
    """Return True if Envoy uses a connection's source port. By default, pods use higher ports."""
    return ends[0] == "tcp" and ends[2] in ENVOY_PORTS


def merge_reports(flows: Sequence[Flow]) -> Flow:
    """Return the last flow with the worst verdict, with the best knowledge of the Service."""
    worst = max(reversed(flows), key=lambda flow: _SEVERITY[flow.verdict])
    best = min(flows, key=lambda flow: (not flow.frontend, comes_from_another_node(flow), not flow.backend_of))
    return replace(
        worst,
        service=best.service,
        frontend=best.frontend,
        frontend_port=best.frontend_port,
        backend_of=best.backend_of,
    )


def is_attempt(flow: Flow) -> bool:
    """Return True if a flow is a verdict or a drop of a packet from the client."""
    is_decision = flow.kind in (FlowKind.VERDICT, FlowKind.DROP)
    return is_decision and bool(flow.source) and not (flow.is_reply or flow.icmp_error or flow.is_layer7)


def comes_from_another_node(flow: Flow) -> bool:
    """Return True if the sender is a pod on another node of this cluster."""
    is_arriving = flow.direction is not Direction.EGRESS and not flow.source_id
    return is_arriving and is_pod(Identity(flow.source_identity)) and not cluster_in(flow.source_labels)


def _spans_two_nodes(flow: Flow) -> bool:
    is_sent_on = continues_to_pod(flow) and flow.kind is FlowKind.VERDICT and not flow.destination_id
    return is_attempt(flow) and (is_sent_on or comes_from_another_node(flow))


@dataclass(slots=True, kw_only=True)
class Entry:
    """The state of one row."""

    number: int = -1
    """Assigned when the row is first queued."""
    due: float | None = None
    """Monotonic time at which the row stops waiting for further flows."""
    is_shown: bool = False

    @property
    def expects_more(self) -> bool:
        """Whether another flow will probably change the row."""
        raise NotImplementedError


@dataclass(slots=True)
class Connection(Entry):
    """The row of a connection, or of a single flow that cannot be joined."""

    flows: list[Flow]
    """The latest flow of each node, the client's node first."""
    drops: int
    counted_drops: int | None = None
    """How many of the drops the map has counted; None if the connection is not on the map."""
    has_requests: bool = False
    """The rows of its requests or lookups show the connection."""

    @property
    def is_partial(self) -> bool:
        """Whether the flow of the other node is missing."""
        return len(self.flows) == 1 and _spans_two_nodes(self.flows[0])

    @property
    def expects_more(self) -> bool:
        """Whether the other node's flow, or the first request, is missing."""
        return self.is_partial or (not self.has_requests and any(flow.next_hop == "proxy" for flow in self.flows))

    def join(self, flow: Flow) -> bool:
        """Add the other node's flow, or a retry of a blocked connection.

        Return False if the flow is neither, for example because the client has reused its port.
        """
        if abs(flow.time_ns - max(each.time_ns for each in self.flows)) > RETRY_NS:
            return False
        decisions, is_second = [*map(_decision_key, self.flows)], comes_from_another_node(flow)
        if self.drops and _decision_key(flow) in decisions:
            self.flows[decisions.index(_decision_key(flow))] = flow
        elif self.is_partial and _spans_two_nodes(flow) and is_second != comes_from_another_node(self.flows[0]):
            self.flows.insert(is_second, flow)
        else:
            return False
        self.drops += flow.kind is FlowKind.DROP
        return True

    def join_upstream(self, flow: Flow) -> bool:
        """Add a flow of Envoy's probe or upstream connection. Return False for any other flow."""
        first = self.flows[0]
        if flow.frontend or abs(flow.time_ns - first.time_ns) > RETRY_NS:
            return False
        if flow.node != first.node and self.join(replace(flow, source_port=first.source_port)):
            return True
        return not flow.reason and any((each.node, each.verdict) == (flow.node, flow.verdict) for each in self.flows)


def _decision_key(flow: Flow) -> tuple[object, ...]:
    return flow.node, flow.direction, flow.verdict, flow.reason, flow.service, flow.source_endpoint


class RowQueue:
    """The changed rows, which wait briefly for their missing flows."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._changed = OrderedDict[int, Entry]()

    def __len__(self) -> int:
        return len(self._changed)

    def put(self, entry: Entry) -> None:
        """Queue a new or changed row."""
        if entry.number < 0:
            entry.number = next(self._numbers)
        self._changed[entry.number] = entry

    def take_excess(self) -> list[Entry]:
        """Return the oldest rows beyond the limit, without waiting for them."""
        return [self._changed.popitem(last=False)[1] for _ in range(len(self._changed) - MAX_CONNECTIONS)]

    def take(self, now: float, wait_seconds: float) -> list[Entry]:
        """Return the rows in order, up to the first that is still waiting."""
        for each in self._changed.values():
            if each.due is None:
                each.due = now + wait_seconds
        ready = itertools.takewhile(lambda row: not row.expects_more or (row.due or 0) <= now, self._changed.values())
        return [self._changed.pop(each.number) for each in [*ready]]


class Connections:
    """The latest connections. Traces and replies are never joined."""

    def __init__(self) -> None:
        self._known = OrderedDict[Ends, Connection]()
        self._proxied = OrderedDict[Ends, Connection]()
        """The latest connection of each route, if the client's node has sent it to Envoy."""

    def find(self, flow: Flow) -> Connection | None:
        """Return the latest connection with a flow's addresses and ports."""
        return self._known.get(ends_key(flow))

    def add(self, flow: Flow) -> Connection:
        """Add a flow to its connection, or start a new connection. Return the connection."""
        ends, new = ends_key(flow), Connection([flow], int(flow.kind is FlowKind.DROP))
        if not is_attempt(flow):
            return new
        origin = self._proxied.get(route_of(ends))
        if origin and may_be_from_envoy(ends) and ends not in self._known and origin.join_upstream(flow):
            return origin
        known = self._known.pop(ends, None)
        connection = self._known[ends] = known if known and known.join(flow) else new
        if flow.source_id:
            self._proxied.pop(route_of(ends), None)
            if flow.next_hop == "proxy":
                self._proxied[route_of(ends)] = connection
        for table in (self._known, self._proxied):
            if len(table) > MAX_CONNECTIONS:
                table.popitem(last=False)
        return connection
