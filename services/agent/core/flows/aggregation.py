"""Aggregates flow events into counts per source, destination, port, verdict and policy. No I/O.

Each such combination is a *distinct flow*, and millions of events reduce to thousands of them. They
are sent to the recorder component, which keeps a summary of the cluster's traffic. New flows are
sent promptly, and updated counts periodically.

To limit memory, the least recently seen flows are evicted. HTTP requests go first, then flows with
external peers and DNS queries. A port scan therefore cannot displace the cluster's own traffic.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import DropReason, EventKind, TcpFlag
from cilia.abi.structs import Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DnsDetails, Flow
from cilia.contracts.flows import DistinctFlow, FlowPeer, PolicyVerdict
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.identities import Reserved, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import workload_of
from cilia.contracts.protocols import ICMP_ANSWERS
from cilia.model.dns.message import Rcode
from cilia.model.dns.quota import NameQuota
from cilia.model.http.quota import RequestQuota, summarise, without_example
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import counter
from services.agent.core.flows.sides import is_host_verdict, split_by_direction

VERDICTS: Final[dict[tuple[int, int], PolicyVerdict]] = {
    (EventKind.VERDICT, False): PolicyVerdict.ALLOWED,
    (EventKind.VERDICT, True): PolicyVerdict.AUDITED,
    (EventKind.DROP, DropReason.POLICY_DENIED): PolicyVerdict.DENIED,
    (EventKind.DROP, DropReason.DENIED_BY_RULE): PolicyVerdict.DENIED,
    (EventKind.DROP, DropReason.AUTH_REQUIRED): PolicyVerdict.DENIED,
}
"""(Event kind, drop reason or audit flag) -> verdict. Other drops are not policy verdicts."""
LAST_POD: Final = (1 << 24) - 1
"""The highest pod identity. Higher identities belong to prefixes."""
MAX_REQUEST_CHARACTERS: Final = 50_000
"""Total length of the requests in a report, so that it fits into a message."""
MAX_SHAPES: Final = 1024
"""Number of recent events whose keys are remembered."""
TRACE: Final = EventKind.TRACE.value
HOST: Final = Reserved.HOST.value
_HOST_SUBJECT: Final = FlowPeer(HOST, is_host_subject=True)
WORLD: Final = (Reserved.WORLD, Reserved.WORLD_IPV4, Reserved.WORLD_IPV6)

NamedPorts = tuple[tuple[str, str, int], ...]
PortsOf = Callable[[Event, int], NamedPorts]
"""Returns the named ports of an event's source (0) or destination (1)."""
Key = tuple[FlowPeer, FlowPeer, int, int, PolicyVerdict, bool, str, str]
"""Source, destination, protocol, port, verdict, whether at egress, policy, and DNS query."""
RequestKey = tuple[Key, RequestSummary]


@dataclass(slots=True)
class DistinctCounters:
    """Counters of evicted distinct flows."""

    evicted: int = counter("aggregated flows evicted because the agent's flow table was full")
    lost: int = counter("aggregated flows evicted before they were sent to the recorder component")


@dataclass(slots=True)
class Row:
    """The state of one distinct flow.

    Attributes:
        pending: Number of verdicts that have not been reported to the recorder.
        is_known: The flow has been reported before.
    """

    ports: NamedPorts
    pending: int
    first_ns: int
    last_ns: int
    isolated_by: tuple[str, ...]
    is_known: bool = False
    is_nxdomain: bool = False
    example: str = ""
    """A sample address of a destination that has too many addresses. The key then has no
    address.
    """
    request: RequestSummary | None = None


class DistinctFlows:
    """The node's distinct flows, at most ``limit``.

    Args:
        host_identity: Returns the identity under which policy knows an address of this node.
    """

    def __init__(
        self, limit: int, ports_of: PortsOf, host_identity: Callable[[str], int] = lambda _: Reserved.HOST.value
    ) -> None:
        self._host_identity = host_identity
        self._limit = limit
        self._ports_of = ports_of
        self._inside: OrderedDict[Key, Row] = OrderedDict()
        self._outside: OrderedDict[Key, Row] = OrderedDict()
        self._requests: OrderedDict[RequestKey, Row] = OrderedDict()
        self._request_quota = RequestQuota()
        self._quota = NameQuota()
        self._requested: dict[tuple[int, str], Key] = {}
        """Keys of recent queries by endpoint ID and name, to which their answers are applied."""
        self._keys: dict[int, tuple[Event, Key, OrderedDict[Key, Row]]] = {}
        """A key and its table by ``id`` of an event. The entry's event keeps the ID unique."""
        self._fresh = 0
        self._lost = 0
        self.changed = Wakeup()
        """Set when an event or a request is added."""
        self.counters = DistinctCounters()

    def __len__(self) -> int:
        return len(self._inside) + len(self._outside) + len(self._requests)

    @property
    def has_new_flows(self) -> bool:
        """Whether any flow has never been reported to the recorder."""
        return self._fresh > 0

    def add_all(self, events: Sequence[Event], flows: Sequence[Flow]) -> None:
        """Count a batch, except for its HTTP flows, which ``add_request`` counts.

        Flows that share an event object have the same pods and policy, so their keys differ only in
        the port.
        """
        self.changed.set()
        keys = self._keys
        for event, flow in zip(events, flows, strict=True):
            if flow.http is not None or (event.kind == TRACE and flow.dns is None):
                continue
            if flow.dns or flow.is_reply or flow.destination_names or (flow.egress and flow.egress.is_audited):
                self.add(event, flow)
                continue
            if (known := keys.get(id(event))) is None:
                if (key := key_of(event, flow, self._host_identity)) is None:
                    continue
                if len(keys) == MAX_SHAPES:
                    keys.clear()
                rows = self._outside if key[0].address or key[1].address else self._inside
                known = keys[id(event)] = event, key, rows
            _, key, rows = known
            if key[3] != flow.destination_port:
                key = key[0], key[1], key[2], flow.destination_port, key[4], key[5], key[6], ""
            if (row := rows.get(key)) is None:
                self._count_key(key, event, flow)
            else:
                row.pending += 1
                row.last_ns, row.isolated_by = flow.time_ns, flow.isolated_by
                rows.move_to_end(key)

    def add(self, event: Event, flow: Flow) -> None:
        """Count an event, which is also given as a flow with names."""
        self.changed.set()
        if flow.dns and flow.is_reply:
            self._record_dns_answer(flow.destination_id, flow.dns)
        elif flow.egress and flow.egress.is_audited:
            # Count both sides, as two nodes would, so that the audit is attributed to egress.
            ingress, egress = split_by_direction(event)
            audit = replace(
                flow, direction=Direction.EGRESS, policy=flow.egress.policy, isolated_by=flow.egress.isolated_by
            )
            self._count_flow(egress, audit)
            self._count_flow(ingress, flow)
        else:
            self._count_flow(event, flow)

    def add_request(self, event: Event, flow: Flow, count: int) -> None:
        """Count an HTTP request or a TLS connection that stands for ``count`` similar ones."""
        self.changed.set()
        if event.audited and flow.policy:  # a rule has allowed it, and only logs a header
            event = event._replace(audited=False)
        key = key_of(event, flow, self._host_identity)
        if key is None or flow.http is None or not (key[0].identity and key[1].identity):
            return
        if self._request_quota.size > 4 * self._limit:  # most of its rows have been evicted
            self._request_quota = RequestQuota()
        example, key = key[1].address, self._apply_name_quota(key)
        request = self._request_quota.limit(key[:6], summarise(flow.http))
        request_key = key, without_example(request)
        row = self._requests.get(request_key)
        if row is None:
            self._evict_if_full()
            ports = () if example else self._ports_of(event, 1)
            row = self._requests[request_key] = Row(ports, 0, flow.time_ns, 0, (), example=example, request=request)
            self._fresh += 1
        row.pending += count
        row.last_ns, row.isolated_by = max(row.last_ns, flow.time_ns), flow.isolated_by
        self._requests.move_to_end(request_key)

    def _count_flow(self, event: Event, flow: Flow) -> None:
        if key := key_of(event, flow, self._host_identity):
            self._count_key(key, event, flow)

    def _count_key(self, key: Key, event: Event, flow: Flow) -> None:
        example = key[1].address
        rows = self._outside if key[0].address or example or flow.dns else self._inside
        if flow.dns or key[1].names:
            key = key if key in rows else self._apply_name_quota(key)
            self._record_query(flow, key)
        row = rows.get(key)
        if row is None:
            self._evict_if_full()
            ports = () if example else self._ports_of(event, 0 if event.is_reply else 1)
            rows[key] = Row(ports, 1, flow.time_ns, flow.time_ns, flow.isolated_by, example=example)
            self._fresh += 1
            return
        row.pending += 1
        row.last_ns, row.isolated_by = flow.time_ns, flow.isolated_by
        rows.move_to_end(key)

    def take_unreported(self, limit: int, *, everything: bool) -> tuple[tuple[DistinctFlow, ...], int]:
        """Return unreported flows and mark them as reported. Also return the number of lost flows.

        Args:
            limit: Maximum number of flows to return.
            everything: Include already reported flows that have been seen again.
        """
        taken: list[DistinctFlow] = []
        budget = MAX_REQUEST_CHARACTERS
        requests = ((key, row) for (key, _), row in self._requests.items())
        for rows in (self._inside.items(), self._outside.items(), requests):
            for key, row in rows:
                if len(taken) == limit or budget < 0:
                    break
                if not row.is_known or (everything and row.pending):
                    taken.append(_to_distinct_flow(key, row))
                    budget -= len(str(row.request or ""))
                    self._fresh -= not row.is_known
                    row.pending, row.is_known = 0, True
        lost, self._lost = self._lost, 0
        return tuple(taken), lost

    def _apply_name_quota(self, key: Key) -> Key:
        if self._quota.size > 2 * self._limit:  # most of its rows have been evicted
            self._quota = NameQuota()
        source, destination, query = key[0], self._quota.limit_destination(key[0], key[1]), key[7]
        if destination.has_more_addresses:
            destination = replace(destination, address="")
        return source, destination, *key[2:7], query and self._quota.limit_query(source, query)

    def _record_query(self, flow: Flow, key: Key) -> None:
        if flow.dns and flow.dns.query == key[7]:
            if len(self._requested) >= self._limit:
                self._requested.clear()
            self._requested[flow.source_id, key[7]] = key

    def _record_dns_answer(self, endpoint: int, dns: DnsDetails) -> None:
        key, is_nxdomain = self._requested.get((endpoint, dns.query)), dns.rcode == Rcode.NXDOMAIN
        if key and (row := self._outside.get(key)) and row.is_nxdomain != is_nxdomain:
            self._fresh += row.is_known
            row.is_nxdomain, row.is_known = is_nxdomain, False

    def _evict_if_full(self) -> None:
        if len(self) < self._limit:
            return
        _, row = (self._requests or self._outside or self._inside).popitem(last=False)
        self.counters.evicted += 1
        if row.pending:
            self.counters.lost += 1
            self._lost += 1
        self._fresh -= not row.is_known


def key_of(event: Event, flow: Flow, host_identity: Callable[[str], int]) -> Key | None:
    """Return the aggregation key of a flow, or None if the event is not a policy verdict.

    A reply gets the key of its request.
    """
    kind = EventKind.VERDICT if flow.dns and event.kind == EventKind.TRACE else event.kind  # without a DNS rule
    verdict = VERDICTS.get((kind, event.reason or event.audited))
    if verdict is None or (event.reason and event.icmp_error):
        return None
    source = _end(flow.source_identity, flow.source_endpoint, flow.source, flow.source_labels, flow.source_owner)
    destination = _end(
        flow.destination_identity,
        flow.destination_endpoint,
        flow.destination,
        flow.destination_labels,
        flow.destination_owner,
    )
    if source.identity == HOST:
        source = FlowPeer(host_identity(flow.source))
    if destination.identity == HOST:
        destination = FlowPeer(host_identity(flow.destination))
    port = flow.destination_port
    if event.is_reply:
        source, destination = destination, source
        port = ICMP_ANSWERS.get(event.protocol, {}).get(flow.destination_port, flow.source_port)
    if is_host_verdict(event):
        is_egress = flow.direction is not Direction.INGRESS
        source, destination = (_HOST_SUBJECT, destination) if is_egress else (source, _HOST_SUBJECT)
    if flow.dns:
        source = _HOST_SUBJECT if flow.source_identity == HOST else source
        return source, destination, event.protocol, port, verdict, True, flow.policy, flow.dns.query
    names = flow.source_names if event.is_reply else flow.destination_names
    # A connection can outlive its DNS names, but no FQDN rule allows a new one after they expire.
    if names and not (flow.names_expired_ns and (verdict is not PolicyVerdict.ALLOWED or flow.tcp_flags & TcpFlag.SYN)):
        destination = replace(destination, names=names)
    return source, destination, event.protocol, port, verdict, flow.direction is Direction.EGRESS, flow.policy, ""


@lru_cache(maxsize=4096)
def _end(identity: int, pod: str, address: str, labels: tuple[str, ...], owner: str) -> FlowPeer:
    if is_remote_node(Identity(identity)):
        return FlowPeer(identity, "")
    if identity in WORLD or identity > LAST_POD:
        return FlowPeer(identity, "", address)
    return FlowPeer(identity, workload_of(pod, owner)) if pod else FlowPeer(identity, cluster=cluster_in(labels))


def _to_distinct_flow(key: Key, row: Row) -> DistinctFlow:
    source, destination, protocol, port, verdict, egress, policy, query = key
    if destination.has_more_addresses:
        destination = replace(destination, address=row.example)
    return DistinctFlow(
        source,
        destination,
        protocol,
        port,
        verdict,
        egress,
        policy,
        row.ports,
        row.pending,
        row.first_ns,
        row.last_ns,
        row.isolated_by,
        query,
        row.is_nxdomain,
        row.request,
    )
