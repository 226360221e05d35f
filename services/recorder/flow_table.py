"""Bounded in-memory table of the cluster's distinct flows and their counts. No I/O."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable
from hashlib import blake2b
from heapq import heappush, heappushpop
from typing import Final

import msgspec
from msgspec import structs

from cilia.contracts.flow_events import labels_in_flows
from cilia.contracts.flows import DistinctFlow, FlowPage, FlowPeer, ListFlows, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.identities import Reserved, is_own_node, is_remote_node, is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, cluster_in, cluster_label
from cilia.contracts.names import in_cluster
from cilia.contracts.protocols import protocol_name
from cilia.model.dns.quota import NameQuota
from cilia.model.http.quota import RequestQuota, without_example
from cilia.runtime.concurrency.time_slice import Steps

MAX_PER_PAGE: Final = 1000
PAGE_BYTES: Final = 960 << 10
"""A page must fit into a message, also if its flows have long names."""
EVICTION_DIVISOR: Final = 50
"""An eviction frees an extra ``limit / EVICTION_DIVISOR`` flows, to amortise the cost of its
scan.
"""
MAX_SCAN_COUNT: Final = 3
"""A scanner repeats an unanswered packet only a few times."""
STEP_FLOWS: Final = 500
"""Number of flows that are examined before yielding to the event loop."""

_RESERVED: Final = {int(item): item.label for item in Reserved if item is not Reserved.UNKNOWN}

LabelsOf = Callable[[Identity], tuple[str, ...] | None]
"""Returns the labels of an allocated identity, or None if it is not known yet."""


class FlowTable:
    """Flows by key. The caller stores the flows in ``new`` and ``grown``, and empties both sets.

    Only one task at a time may restore, add or evict. Pages may be read meanwhile.
    """

    def __init__(self, limit: int, *, since_ns: int) -> None:
        self._limit = limit
        self._ends: dict[RecordedPeer, RecordedPeer] = {}
        self._quota = NameQuota()
        self._request_quota = RequestQuota()
        self.since_ns = since_ns
        self.evicted = 0
        self._order: list[str] = []  # keys of rows
        self.rows: dict[str, RecordedFlow] = {}
        self.new: set[str] = set()
        """Keys of new flows that have not been stored yet."""
        self.grown: set[str] = set()
        """Keys of flows whose count or time changed."""

    def restore(self, flows: Iterable[RecordedFlow]) -> Steps[None]:
        """Load stored flows. They must be passed in the order in which they were written."""
        for flow in flows:
            self._apply_quota(flow)
            if (key := key_of(flow)) not in self.rows:
                insort(self._order, key)
            self.rows[key] = self._intern_ends(flow)
            yield
        yield from self.evict()

    def add(self, flow: RecordedFlow) -> None:
        """Add a flow, or merge it into its existing entry. Call :meth:`evict` afterwards."""
        flow = self._apply_quota(flow)
        key = key_of(flow)
        known = self.rows.get(key)
        if known is None:
            self.rows[key] = self._intern_ends(flow)
            self.new.add(key)
            insort(self._order, key)
            return
        if flow.destination.has_more_addresses:
            flow = structs.replace(flow, destination=known.destination)  # one example is enough
        newest = self._intern_ends(flow)
        destination = newest.destination if newest.destination.ports else known.destination
        self.rows[key] = structs.replace(
            known,
            source=newest.source,
            destination=destination,
            count=known.count + flow.count,
            first_ns=min(known.first_ns, flow.first_ns),
            last_ns=max(known.last_ns, flow.last_ns),
            isolated_by=flow.isolated_by,
            is_nxdomain=flow.is_nxdomain,
        )
        self.grown.add(key)

    def add_earlier(self, flows: Iterable[RecordedFlow]) -> Steps[None]:
        """Add the flows of a lost etcd. Adding them again changes nothing."""
        for flow in flows:
            known = self.rows.get(key := key_of(flow))
            if known is None:
                self.add(flow)
            elif flow.first_ns < known.first_ns:
                self.rows[key] = structs.replace(known, count=known.count + flow.count, first_ns=flow.first_ns)
                self.grown.add(key)
            yield
        yield from self.evict()

    def page(self, query: ListFlows) -> Steps[FlowPage]:
        """Return one page of the flows that match a query, ordered by key."""
        limit = min(max(query.limit, 1), MAX_PER_PAGE)
        found, after = dict[str, RecordedFlow](), query.after
        while len(found) <= limit and (at := bisect_right(self._order, after)) < len(self._order):
            some = self._order[at : at + STEP_FLOWS]
            found.update((key, self.rows[key]) for key in some if _matches(query, self.rows[key]))
            after = some[-1]
            yield
        keys, flows = list(found), tuple(found.values())[:limit]
        while len(flows) > 1 and len(msgspec.json.encode(flows)) > PAGE_BYTES:
            limit = len(flows) // 2
            flows = flows[:limit]
        return FlowPage(flows, keys[limit - 1] if len(keys) > limit else "", self.since_ns, self.evicted)

    def evict(self) -> Steps[None]:
        """Evict the oldest flows: scans of nodes, requests, then all but those between pods."""
        if len(self.rows) <= self._limit:
            return
        excess = len(self.rows) - self._limit + self._limit // EVICTION_DIVISOR
        victims: list[tuple[bool, bool, bool, int, int, str]] = []
        for place, (key, flow) in enumerate(self.rows.items()):
            is_external = bool(flow.source.address or flow.destination.address or flow.query or flow.node)
            rank = _may_be_scan(flow), bool(flow.request), is_external, -flow.last_ns, -place, key
            (heappush if place < excess else heappushpop)(victims, rank)
            if not place % STEP_FLOWS:
                yield
        for *_, key in victims:
            del self.rows[key], self._order[bisect_left(self._order, key)]
            self.new.discard(key)
            self.grown.discard(key)
            self.evicted += 1
            yield
        self._ends.clear()
        self._request_quota = RequestQuota()
        self._quota = NameQuota()
        for flow in self.rows.values():
            if flow.query or flow.request or flow.destination.names:
                self._apply_quota(flow)
                yield

    def _apply_quota(self, flow: RecordedFlow) -> RecordedFlow:
        """Count a flow against the quota of its source, and return it as it is recorded."""
        source = flow.source.labels, flow.source.node or flow.source.workload
        if flow.query and (query := self._quota.limit_query(source, flow.query)) != flow.query:
            return structs.replace(flow, query=query, is_nxdomain=False)
        if flow.destination.names:
            flow = structs.replace(flow, destination=self._quota.limit_destination(source, flow.destination))
        if flow.request:
            edge = *_end_keys(flow), flow.port, flow.verdict, flow.egress
            return structs.replace(flow, request=self._request_quota.limit(edge, flow.request))
        return flow

    def _intern_ends(self, flow: RecordedFlow) -> RecordedFlow:
        """Return an equal flow that shares its source and destination objects, to save memory."""
        ends = (self._ends.setdefault(end, end) for end in (flow.source, flow.destination))
        source, destination = ends
        return structs.replace(flow, source=source, destination=destination)


def _may_be_scan(flow: RecordedFlow) -> bool:
    """Return True for a rare flow from an external address to a node, which no rule allows."""
    is_inbound = bool(flow.destination.node and flow.source.address)
    return is_inbound and flow.verdict is not PolicyVerdict.ALLOWED and flow.count <= MAX_SCAN_COUNT


def _matches(query: ListFlows, flow: RecordedFlow) -> bool:
    ends = (flow.source, flow.destination)
    return (
        flow.last_ns >= query.since_ns
        and (query.with_queries or not flow.query)
        and (query.with_requests or not flow.request)
        and (not query.only_nodes or bool(flow.node))
        and query.verdict in (None, flow.verdict)
        and (not query.workload or query.workload in map(_workload, ends))
        and (not query.namespace or any(f"k8s:{NAMESPACE}={query.namespace}" in end.labels for end in ends))
    )


def _workload(end: RecordedPeer) -> str:
    return in_cluster(cluster_in(end.labels), end.workload)


def _end_keys(flow: RecordedFlow) -> list[tuple[tuple[str, ...], str, str]]:
    return [
        (end.labels, end.node or end.workload, "" if end.has_more_addresses else end.address)
        for end in (flow.source, flow.destination)
    ]


def key_of(flow: RecordedFlow) -> str:
    """Return a short hash of a flow's peers, names, request, port, verdict and policy."""
    request = (without_example(flow.request),) if flow.request else ()
    names = (flow.destination.names, flow.query) if flow.destination.names or flow.query else ()
    parts = (_end_keys(flow), flow.protocol, flow.port, flow.verdict, flow.egress, flow.policy, *names, *request)
    return blake2b(msgspec.msgpack.encode(parts), digest_size=12).hexdigest()


def to_recorded_flow(seen: DistinctFlow, labels_of: LabelsOf, node: str = "") -> RecordedFlow | None:
    """Add identity labels to a flow from a node's agent; None if an identity is not known yet."""
    source, destination = _end(seen.source, labels_of), _end(seen.destination, labels_of, seen.ports)
    if source is None or destination is None:
        return None
    if seen.source.is_host_subject:
        source = structs.replace(source, node=node)
    elif seen.destination.is_host_subject:
        destination = structs.replace(destination, node=node)
    return RecordedFlow(
        source,
        destination,
        protocol_name(seen.protocol),
        seen.port,
        seen.verdict,
        seen.egress,
        seen.policy,
        seen.count,
        seen.first_ns,
        seen.last_ns,
        seen.isolated_by,
        seen.query,
        seen.is_nxdomain,
        seen.request,
    )


def _end(seen: FlowPeer, labels_of: LabelsOf, ports: tuple[tuple[str, str, int], ...] = ()) -> RecordedPeer | None:
    identity = Identity(seen.identity)
    labels: tuple[str, ...] | None
    if seen.address and not (is_reserved(identity) or is_remote_node(identity)):
        labels = (Reserved.WORLD.label,)  # CIDR labels would depend on the current policies
        if Reserved.KUBE_APISERVER.label in (labels_of(identity) or ()):
            labels = (Reserved.KUBE_APISERVER.label, *labels)
    elif is_reserved(identity):
        labels = (_RESERVED.get(identity, Reserved.UNMANAGED.label),)
    else:
        labels = labels_of(identity)
        if labels is None and seen.cluster:  # the identity is not exported, so do not wait for it
            labels = (cluster_label(seen.cluster),)
        elif labels and cluster_in(labels):  # limit untrusted labels, which could fill result pages
            labels = labels_in_flows(labels)
    number = int(Reserved.HOST) if is_own_node(identity) else identity
    if labels is None:
        return None
    return RecordedPeer(labels, seen.workload, seen.address, number, ports, (), seen.names, seen.has_more_addresses)
