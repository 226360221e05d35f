"""Generates least-privilege policies that allow only the flows recorded as allowed.

Workloads with the same labels share one policy. Labels that vary between replicas or versions are
ignored, unless they are needed to distinguish workloads that were treated differently.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import collapse_addresses, ip_network
from typing import Any, Final

from cilia.contracts.flows import PolicyVerdict, RecordedPeer
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import CLUSTER, NAMED_PORT, NAMESPACE, NAMESPACE_LABELS, Label, parse_labels
from cilia.contracts.networks import DOCKER_PREFIX
from cilia.contracts.pod_criteria import NETWORK_KEYS
from cilia.contracts.protocols import PORTLESS, TRANSPORTS, IpProtocol, protocol_name
from cilia.model.policy.engine.clusters import UNNAMED, LocalScope
from cilia.model.policy.engine.rules import RESERVED, Prefix
from cilia.model.policy.explain.names import name_selector
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.suggestion import layer7_fields
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.request_rules import is_expressible, rules_for

REPLICA_LABELS: Final = frozenset(
    {
        "pod-template-hash",
        "pod-template-generation",
        "controller-revision-hash",
        "controller-uid",
        "job-name",
        "batch.kubernetes.io/controller-uid",
        "batch.kubernetes.io/job-name",
        "batch.kubernetes.io/job-completion-index",
        "statefulset.kubernetes.io/pod-name",
        "apps.kubernetes.io/pod-index",
        "app.kubernetes.io/version",
        "helm.sh/chart",
    }
)
"""Keys of labels that vary between the replicas or versions of one workload."""
WORLD_ENTITIES: Final = ("world", "world-ipv4", "world-ipv6")
_NO_NAME_CHARACTERS: Final = re.compile(r"[^a-z0-9]+")

Json = dict[str, Any]
Selection = tuple[str, tuple[tuple[str, str], ...]]
"""A namespace, and the ``matchLabels`` that select a workload in it."""
PeerKey = tuple[str, Any]
"""The kind of a peer (``Endpoints``, ``Entities``, ``FQDNs`` or ``CIDR``) and its value."""


@dataclass(frozen=True, slots=True)
class WorkloadFilter:
    """Workloads for which policies are wanted; empty fields match all."""

    namespace: str = ""
    workload: str = ""
    """``namespace/name``"""
    labels: frozenset[Label] = frozenset()

    def admits(self, end: RecordedPeer) -> bool:
        """Return True if a source or destination matches the filter."""
        return (
            is_workload(end)
            and self.namespace in ("", _namespace(end))
            and self.workload in ("", end.workload)
            and (not self.labels or self.labels <= parse_labels(end.labels))
        )


@dataclass(slots=True)
class WorkloadTraffic:
    """Packets that one set of workloads received and sent, by peer."""

    ingress: dict[PeerKey, set[Packet]] = field(default_factory=dict)
    egress: dict[PeerKey, set[Packet]] = field(default_factory=dict)
    names: set[str] = field(default_factory=set)


def is_workload(end: RecordedPeer) -> bool:
    """Return True if a source or destination is a namespaced pod of the local cluster."""
    return not end.address and bool(_namespace(end)) and not _reserved_name(end) and not _remote_cluster(end)


def make_policies(
    flows: Iterable[ObservedFlow],
    wanted: WorkloadFilter,
    *,
    max_prefixes: int,
    every_label: bool = False,
    home: LocalScope = UNNAMED,
) -> list[Json]:
    """Return policies that allow the workloads' recorded allowed flows.

    Args:
        max_prefixes: Maximum number of CIDRs in one rule. More are replaced by ``world``.
        every_label: Also select by the labels that vary between replicas or versions.
        home: The cluster that the policies are for.
    """
    traffic_of: dict[Selection, WorkloadTraffic] = {}

    def record(end: RecordedPeer, peer: RecordedPeer, packet: Packet, egress: bool) -> None:
        traffic = traffic_of.setdefault(selection_of(end, every_label), WorkloadTraffic())
        traffic.names.add(end.workload.rpartition("/")[2])
        to_node = not egress and _reserved_name(peer) == "host"  # a node always reaches its pods
        if not to_node and can_express(packet):
            peers = traffic.egress if egress else traffic.ingress
            by_name = [("FQDNs", name) for name in peer.names] if egress else []
            for key in by_name or [_peer_key(peer, every_label, home)]:
                peers.setdefault(key, set()).add(packet)

    for flow in flows:
        if flow.verdict is not PolicyVerdict.ALLOWED:
            continue
        for end, peer, egress in ((flow.source, flow.destination, True), (flow.destination, flow.source, False)):
            if wanted.admits(end) and flow.concerns(egress=egress):
                record(end, peer, flow.packet, egress)
    names = _name_policies(traffic_of)
    return [
        _policy(selection, traffic_of[selection], names[selection], max_prefixes) for selection in sorted(traffic_of)
    ]


def can_express(packet: Packet) -> bool:
    """Return True if a rule can match exactly this packet.

    In a rule, port 0 and ICMP type 0 are wildcards, and only some IP protocols have a name.
    """
    if isinstance(packet.request, RequestSummary) and not is_expressible(packet.request):
        return False
    name = protocol_name(packet.protocol)
    if name in TRANSPORTS or packet.protocol in (IpProtocol.ICMP, IpProtocol.ICMPV6):
        return packet.port > 0 and "?" not in packet.query
    return packet.protocol in PORTLESS.values()


def _policy(selection: Selection, traffic: WorkloadTraffic, name: str, max_prefixes: int) -> Json:
    namespace, labels = selection
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {
            "endpointSelector": {"matchLabels": dict(labels)} if labels else {},
            "ingress": list(_build_rules(traffic.ingress, "from", namespace, max_prefixes)) or [{}],
            "egress": list(_build_rules(traffic.egress, "to", namespace, max_prefixes)) or [{}],
        },
    }


def _build_rules(peers: Mapping[PeerKey, set[Packet]], field: str, namespace: str, max_prefixes: int) -> Iterator[Json]:
    """Yield rules. Peers of the same kind with the same ports share a rule."""
    peers_by_packets: dict[tuple[str, tuple[Packet, ...]], list[Any]] = {}
    for (kind, peer), seen in _share_requests(peers, max_prefixes).items():
        peers_by_packets.setdefault((kind, tuple(sorted(seen, key=_sort_key))), []).append(peer)
    for (kind, packets), members in sorted(
        peers_by_packets.items(), key=lambda item: (item[0][0] != "Endpoints", str(item))
    ):
        named = _peer_fields(kind, members, namespace, max_prefixes)
        for ports in build_ports(packets):
            yield {field + kind_: values for kind_, values in named.items()} | ports


def _share_requests(peers: Mapping[PeerKey, set[Packet]], max_prefixes: int) -> Mapping[PeerKey, set[Packet]]:
    """Give all external peers of a port the same requests, if they are too many for a rule each."""
    external = {peer: seen for peer, seen in peers.items() if peer[0] == "CIDR"}
    users = Counter(packet for seen in external.values() for packet in seen if not packet.request)
    shared: dict[Packet, set[Packet]] = {}
    for packet in (packet for seen in external.values() for packet in seen if packet.request):
        if users[packet.connection] > max_prefixes:
            shared.setdefault(packet.connection, set()).add(packet)
    return {**peers, **{peer: seen.union(*(shared.get(each, ()) for each in seen)) for peer, seen in external.items()}}


def _peer_fields(kind: str, members: list[Any], namespace: str, max_prefixes: int) -> dict[str, list[Any]]:
    match kind:
        case "Endpoints":
            return {kind: [_endpoint_selector(selection, namespace) for selection in sorted(members)]}
        case "FQDNs":
            return {kind: [*map(name_selector, sorted(members))]}
        case "CIDR":
            prefixes = collapse_prefixes(members)
            return {"Entities": ["world"]} if len(prefixes) > max_prefixes else {kind: list(map(str, prefixes))}
        case _:
            return {kind: sorted(members)}


def collapse_prefixes(addresses: Iterable[str]) -> list[Prefix]:
    """Return the fewest prefixes that hold exactly these addresses."""
    prefixes = [ip_network(address) for address in addresses]
    found: list[Prefix] = []
    for version in (4, 6):
        found += collapse_addresses([prefix for prefix in prefixes if prefix.version == version])  # type: ignore[type-var]
    return found


def _endpoint_selector(selection: Selection, namespace: str) -> Json:
    target, labels = selection
    wanted = dict(labels)
    if not target:  # an unknown pod of a remote cluster: only a selector of all its pods matches
        return {"matchLabels": wanted, "matchExpressions": [{"key": f"k8s:{NAMESPACE}", "operator": "Exists"}]}
    if target != namespace or not labels:
        wanted[f"k8s:{NAMESPACE}"] = target
    return {"matchLabels": wanted}


def build_ports(packets: Sequence[Packet]) -> Iterator[Json]:
    """Yield the ports of a peer. DNS, HTTP, other ports and ICMP each get their own rule."""
    queries: dict[Packet, list[str]] = {}
    requests: dict[Packet, list[RequestSummary]] = {}
    for packet in packets:
        if packet.query:
            queries.setdefault(Packet(packet.protocol, packet.port), []).append(packet.query)
        elif isinstance(packet.request, RequestSummary):
            requests.setdefault(packet.connection, []).append(packet.request)
    yield from _dns_rules(queries)
    for packet, recorded in requests.items():
        for rule in rules_for(recorded):
            yield {"toPorts": [{"ports": [{"port": str(packet.port), "protocol": "TCP"}], **layer7_fields(rule)}]}
    transports = [
        {"port": str(packet.port if name in TRANSPORTS else 0), "protocol": name}
        for packet in packets
        if (name := _port_protocol(packet)) is not None
        and packet.connection not in queries
        and packet.connection not in requests
    ]
    if transports:
        yield {"toPorts": [{"ports": transports[at : at + 40]} for at in range(0, len(transports), 40)]}
    types = [
        {"family": "IPv4" if packet.protocol == IpProtocol.ICMP else "IPv6", "type": packet.port}
        for packet in packets
        if packet.protocol in (IpProtocol.ICMP, IpProtocol.ICMPV6)
    ]
    if types:
        yield {"icmps": [{"fields": types[at : at + 40]} for at in range(0, len(types), 40)]}


def _dns_rules(queries: Mapping[Packet, Sequence[str]]) -> Iterator[Json]:
    ports: dict[tuple[str, ...], list[Json]] = {}
    for packet, names in queries.items():
        ports.setdefault(tuple(names), []).append({"port": str(packet.port), "protocol": _port_protocol(packet)})
    for names, shared in ports.items():
        yield {"toPorts": [{"ports": shared, "rules": {"dns": [*map(name_selector, names)]}}]}


def _port_protocol(packet: Packet) -> str | None:
    name = protocol_name(packet.protocol)
    portless = next((each for each, number in PORTLESS.items() if number == packet.protocol), None)
    return name if name in TRANSPORTS else portless


def _sort_key(packet: Packet) -> tuple[int, int, str]:
    return packet.protocol, packet.port, packet.query or str(packet.request or "")


def _peer_key(end: RecordedPeer, every_label: bool, home: LocalScope) -> PeerKey:
    if is_workload(end) or _remote_cluster(end):
        namespace, labels = selection_of(end, every_label)
        cluster = _remote_cluster(end) or home.needed_name
        return "Endpoints", (namespace, (*labels, (f"k8s:{CLUSTER}", cluster)) if cluster else labels)
    if Reserved.KUBE_APISERVER.label in end.labels:
        return "Entities", "kube-apiserver"
    if end.has_more_addresses:
        return "Entities", "world"
    if end.address and _reserved_name(end) in ("", *WORLD_ENTITIES):
        return "CIDR", str(ip_network(end.address))
    return "Entities", _reserved_name(end)


def selection_of(end: RecordedPeer, every_label: bool) -> Selection:
    """Return the namespace and the labels by which a policy selects a workload."""
    labels = {
        label.key if label.source == "k8s" else f"{label.source}:{label.key}": label.value
        for label in parse_labels(end.labels)
        if label.source != NAMED_PORT
        and label.key not in (NAMESPACE, CLUSTER, *NETWORK_KEYS.values())
        and not label.key.startswith((NAMESPACE_LABELS, DOCKER_PREFIX))
        and (every_label or label.key not in REPLICA_LABELS)
    }
    return _namespace(end), tuple(sorted(labels.items()))


def _namespace(end: RecordedPeer) -> str:
    return _label_value(f"k8s:{NAMESPACE}=", end)


def _remote_cluster(end: RecordedPeer) -> str:
    return _label_value(f"k8s:{CLUSTER}=", end)


def _reserved_name(end: RecordedPeer) -> str:
    return _label_value(f"{RESERVED}:", end)


def _label_value(prefix: str, end: RecordedPeer) -> str:
    """Return the rest of the first label that starts with a prefix, or an empty string."""
    return next((label.removeprefix(prefix) for label in end.labels if label.startswith(prefix)), "")


def _name_policies(traffic_of: Mapping[Selection, WorkloadTraffic]) -> dict[Selection, str]:
    taken: set[tuple[str, str]] = set()
    names = {}
    for selection in sorted(traffic_of):
        base = (
            _NO_NAME_CHARACTERS.sub("-", min(traffic_of[selection].names, default="").lower()).strip("-")[:200]
            or "workload"
        )
        name, number = base, 1
        while (selection[0], name) in taken:
            number += 1
            name = f"{base}-{number}"
        taken.add((selection[0], name))
        names[selection] = name
    return names
