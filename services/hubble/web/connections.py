"""Merges two nodes' flows for the same connection into one row of the web page's table. No I/O.

The client's node knows the egress verdict and the Service. The server's node knows the ingress
verdict. Both report the same addresses and ports, because flows are reported after DNAT.
"""

import itertools
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.identities import is_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import cluster_in
from cilia.flows.traffic import continues_to_pod

MAX_CONNECTIONS: Final = 4096
WAIT_SECONDS: Final = 0.5
"""Time for which a row waits for the other node, so that it is not first shown as forwarded."""
RETRY_NS: Final = 70 * 10**9
"""Maximum time between two flows of one row. Linux retransmits a SYN after up to 64 s."""
_SEVERITY: Final = {FlowVerdict.FORWARDED: 0, FlowVerdict.AUDIT: 1, FlowVerdict.DROPPED: 2}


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


@dataclass(slots=True)
class Connection:
    """The contents of one row."""

    number: int
    flows: list[Flow]
    """The latest flow of each node, the client's node first."""
    drops: int
    due: float | None = None
    """Monotonic time at which the row stops waiting for the other node."""
    is_shown: bool = False
    counted_drops: int = 0
    """How many of the drops the map has counted."""

    @property
    def is_partial(self) -> bool:
        """Whether the flow of the other node is missing."""
        return len(self.flows) == 1 and _spans_two_nodes(self.flows[0])

    @property
    def outcome(self) -> Flow:
        """The flow with the worst verdict, with the Service that the client called."""
        first, worst = self.flows[0], max(reversed(self.flows), key=lambda flow: _SEVERITY[flow.verdict])
        return replace(worst, service=first.service, frontend=first.frontend, frontend_port=first.frontend_port)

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


def _decision_key(flow: Flow) -> tuple[object, ...]:
    return flow.node, flow.direction, flow.verdict, flow.reason, flow.service, flow.source_endpoint


class Connections:
    """The latest connections. Traces, replies and L7 messages are never joined."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._known = OrderedDict[tuple[str, str, int, str, int], Connection]()
        self._changed = OrderedDict[int, Connection]()

    @property
    def is_waiting(self) -> bool:
        """Whether some changes have not been taken yet."""
        return bool(self._changed)

    def add(self, flow: Flow) -> None:
        """Add a flow to its connection, or start a new connection."""
        key = (flow.protocol, flow.source, flow.source_port, flow.destination, flow.destination_port)
        connection = self._known.pop(key, None) if is_attempt(flow) else None
        if connection is None or not connection.join(flow):
            connection = Connection(next(self._numbers), [flow], int(flow.kind is FlowKind.DROP))
        self._changed[connection.number] = connection
        if is_attempt(flow):
            self._known[key] = connection
        if len(self._known) > MAX_CONNECTIONS:
            self._known.popitem(last=False)

    def take_excess(self) -> list[Connection]:
        """Return the oldest changed connections beyond the limit, without waiting for them."""
        return [self._changed.popitem(last=False)[1] for _ in range(len(self._changed) - MAX_CONNECTIONS)]

    def take(self, now: float, wait_seconds: float) -> list[Connection]:
        """Return the changed connections in order, up to the first that is still waiting."""
        for each in self._changed.values():
            if each.due is None:
                each.due = now + wait_seconds
        ready = itertools.takewhile(lambda each: not each.is_partial or (each.due or 0) <= now, self._changed.values())
        return [self._changed.pop(each.number) for each in [*ready]]
