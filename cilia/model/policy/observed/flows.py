"""Merges recorded flows with the same source, destination and port into one flow and verdict."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import POD_OF, in_cluster
from cilia.contracts.node_labels import HOSTNAME_LABEL, OS_LABEL
from cilia.contracts.protocols import protocol_number
from cilia.model.http.quota import without_example
from cilia.model.policy.explain.packet import Packet

Resolvers = tuple[tuple[RecordedPeer, Packet], ...]


@dataclass(frozen=True, slots=True)
class ObservedFlow:
    """All that was recorded about one source, destination, protocol and port.

    Attributes:
        verdict: The newest: ``allowed``, ``denied`` or ``audited``.
        count: Verdicts, each flow once, also where both its nodes reported it.
        first_ns, last_ns: Unix time.
        resolvers: For a destination with names, the DNS servers that the source has queried.
        has_requests: Requests are recorded for its source, destination and port.
        proxied_at: The sides that have reported its request, with True for egress.
        is_mixed: Its request has both passed and been denied on one side.
        ip_version: The address family to evaluate it in; 0, because the record does not have it.
    """

    source: RecordedPeer
    destination: RecordedPeer
    packet: Packet
    verdict: PolicyVerdict
    count: int
    first_ns: int
    last_ns: int
    resolvers: Resolvers = ()
    has_requests: bool = False
    proxied_at: frozenset[bool] = frozenset()
    is_mixed: bool = False
    ip_version: int = 0

    @property
    def request(self) -> RequestSummary | None:
        """The request that it counts, if it does not count connections or queries."""
        return self.packet.request if isinstance(self.packet.request, RequestSummary) else None

    @property
    def edge(self) -> tuple[object, ...]:
        """The source, destination and port, which a connection shares with its requests."""
        server = self.destination.labels, self.destination.names or self.destination.address
        return self.source.labels, self.source.address, *server, self.packet.connection

    def concerns(self, *, egress: bool) -> bool:
        """Return True if a generated policy must decide it on a side."""
        return egress in self.proxied_at if self.request else egress or not self.packet.query

    @property
    def passed(self) -> bool:
        """Whether its packets passed."""
        return self.verdict is not PolicyVerdict.DENIED


def name_of(end: RecordedPeer) -> str:
    """Return the display name of a flow's source or destination."""
    if cluster := cluster_in(end.labels):
        return in_cluster(cluster, end.workload) or POD_OF + cluster
    reserved = next((label.removeprefix("reserved:") for label in end.labels if label.startswith("reserved:")), "")
    return end.node or end.workload or end.address or reserved or f"identity {end.identity}"


def node_labels_of(end: RecordedPeer) -> dict[str, str]:
    """Return the labels of a flow's node. Without any, it has those that every node gets."""
    return dict(end.node_labels) or {HOSTNAME_LABEL: end.node, OS_LABEL: "linux"}


def with_names(destination: str, names: Sequence[str], query: str = "", request: str = "") -> str:
    """Return a destination with its DNS names, and with the query or request that it receives."""
    details = f"query {query}" if query else ", ".join(each for each in names if each != destination)
    details = "; ".join(filter(None, (details, request)))
    return f"{destination} ({details})" if details else destination


def merge_flows(flows: Iterable[RecordedFlow]) -> list[ObservedFlow]:
    """Join what is recorded about the same ends and port, the most frequent first.

    Queries for search-list expansions that do not exist are left out, because a denial gives the
    pod the same answer.
    """
    requested: dict[tuple[str, ...], set[str]] = {}
    resolvers: dict[tuple[tuple[str, ...], str], dict[tuple[RecordedPeer, Packet], None]] = {}
    together: dict[tuple[object, ...], list[RecordedFlow]] = {}
    for flow in flows:
        request = flow.request and without_example(flow.request)
        key = (_peer_key(flow.source), _peer_key(flow.destination), flow.protocol, flow.port, flow.query, request)
        together.setdefault(key, []).append(flow)
        if flow.query:
            requested.setdefault(flow.source.labels, set()).add(flow.query)
            server = structs.replace(flow.destination, names=()), Packet(protocol_number(flow.protocol), flow.port)
            resolvers.setdefault((flow.source.labels, flow.source.node), {})[server] = None
    joined = [_merge_group(group) for group in together.values() if not _is_search_miss(group, requested)]
    joined = [
        replace(flow, resolvers=tuple(resolvers.get((flow.source.labels, flow.source.node), ())))
        if flow.destination.names
        else flow
        for flow in joined
    ]
    if edges := {flow.edge for flow in joined if flow.request}:
        joined = [replace(flow, has_requests=True) if flow.edge in edges else flow for flow in joined]
    return sorted(joined, key=lambda flow: (-flow.count, name_of(flow.source), name_of(flow.destination)))


def _is_search_miss(group: list[RecordedFlow], requested: dict[tuple[str, ...], set[str]]) -> bool:
    name = group[0].query
    if not name or "*" in name:
        return False
    answered = max(group, key=lambda flow: (flow.verdict is not PolicyVerdict.DENIED, flow.last_ns))
    shorter = (name[:at] for at, character in enumerate(name) if character == ".")
    return answered.is_nxdomain and not requested[answered.source.labels].isdisjoint(shorter)


def _peer_key(end: RecordedPeer) -> tuple[object, ...]:
    return end.labels, end.node or end.workload, end.address, end.names, end.has_more_addresses


def _merge_group(group: list[RecordedFlow]) -> ObservedFlow:
    newest = max(group, key=lambda flow: flow.last_ns)
    first = min(flow.first_ns for flow in group)
    packet = Packet(protocol_number(newest.protocol), newest.port, newest.query, newest.request)
    joined = ObservedFlow(
        newest.source, newest.destination, packet, _newest_verdict(group), _count_flows(group), first, newest.last_ns
    )
    if not newest.request:
        return joined
    outcomes = {(flow.egress, flow.verdict is PolicyVerdict.DENIED) for flow in group}
    sides = frozenset(egress for egress, _ in outcomes)
    return replace(joined, proxied_at=sides, is_mixed=len(outcomes) > len(sides))


def _newest_verdict(group: list[RecordedFlow]) -> PolicyVerdict:
    """Return the newest verdict. Egress is evaluated first, so a later ingress verdict implies that
    egress allowed the flow.
    """
    egress = max((flow for flow in group if flow.egress), key=lambda flow: flow.last_ns, default=None)
    ingress = max((flow for flow in group if not flow.egress), key=lambda flow: flow.last_ns, default=None)
    if ingress is None or (
        egress is not None and egress.verdict is PolicyVerdict.DENIED and egress.last_ns > ingress.last_ns
    ):
        return egress.verdict if egress is not None else PolicyVerdict.DENIED
    return ingress.verdict


def _count_flows(group: list[RecordedFlow]) -> int:
    """Count each flow once, although both its source node and its destination node may report
    it.
    """
    egress = sum(flow.count for flow in group if flow.egress)
    stopped = sum(flow.count for flow in group if flow.egress and flow.verdict is PolicyVerdict.DENIED)
    return max(egress, stopped + sum(flow.count for flow in group if not flow.egress))
