"""Generates a host policy from the recorded traffic of some nodes.

Any machine on the internet can add inbound flows to a node's record. Such flows therefore become
rules only if the user names their port or their network.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from ipaddress import ip_network
from typing import Final

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.identities import Reserved
from cilia.contracts.node_labels import HOSTNAME_LABEL
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.clusters import LocalScope
from cilia.model.policy.engine.rules import Prefix, within
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.flows import ObservedFlow, merge_flows, name_of, node_labels_of
from cilia.model.policy.observed.lookups import DnsRules, plan_lookups
from cilia.model.policy.observed.proof import Proposal, verify_policies
from cilia.model.policy.observed.proposal import Json, WorkloadFilter, build_ports, make_policies
from cilia.runtime.text.lists import join_few

PRIVATE: Final = tuple(
    map(
        ip_network,
        ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16", "fc00::/7", "fe80::/10"),
    )
)
MAX_LISTED_PORTS: Final = 10
MAX_LISTED_PEERS: Final = 3
_PUBLIC: Final = "the sources have public addresses; allow them with --trust CIDR or --public PORT"
_CLOSED: Final = "no program listens on the port"
_UNKNOWN: Final = "the labels of the pods are unknown"


@dataclass(frozen=True, slots=True)
class NodeFilter(WorkloadFilter):
    """The nodes that get one common policy, and the inbound flows that it may allow.

    Attributes:
        nodes, node_labels: A node must have one of the names, if any, and all of the labels.
        trusted: Networks that are allowed as a whole, on the ports that they used.
        public: Ports that are open to the world.
        listening: The protocols and ports of the nodes' listening sockets; None if unknown.
    """

    nodes: frozenset[str] = frozenset()
    node_labels: frozenset[tuple[str, str]] = frozenset()
    trusted: tuple[Prefix, ...] = ()
    public: tuple[Packet, ...] = ()
    listening: Set[tuple[int, int]] | None = None

    def admits(self, end: RecordedPeer) -> bool:
        """Return True if a source or destination is one of the nodes."""
        is_named = end.node in self.nodes if self.nodes else bool(end.node)
        return is_named and self.node_labels <= node_labels_of(end).items()

    def find_nodes(self, flows: Iterable[RecordedFlow]) -> dict[str, RecordedPeer]:
        """Return the matching nodes that have recorded flows, by name."""
        return {end.node: end for flow in flows for end in (flow.source, flow.destination) if self.admits(end)}


def generate_for_nodes(
    recorded: Sequence[RecordedFlow],
    wanted: NodeFilter,
    *,
    name: str,
    max_prefixes: int,
    home: LocalScope,
    dns: DnsRules,
) -> Proposal:
    """Generate and verify one policy. At least one of the nodes must have a recorded flow."""
    nodes = wanted.find_nodes(recorded)
    flows, left_out = list[ObservedFlow](), dict[str, list[ObservedFlow]]()
    for flow in merge_flows(_as_one_node(recorded, wanted, nodes[min(nodes)])):
        if flow.source.address and flow.packet in wanted.public:
            continue
        if not (reason := _find_objection(flow, wanted)):
            flows.append(flow)
        elif flow.passed:
            left_out.setdefault(reason, []).append(flow)
    flows = plan_lookups(flows, wanted, dns)
    spec: Json = {"nodeSelector": _selector(wanted, nodes)}
    for direction, limit in (("ingress", len(flows)), ("egress", max_prefixes)):  # many clients are not the world
        made = make_policies(flows, wanted, max_prefixes=limit, home=home)
        spec[direction] = made[0]["spec"][direction] if made else [{}]
    policy = {"apiVersion": "cilium.io/v2", "kind": "CiliumClusterwideNetworkPolicy", "metadata": {"name": name}}
    implied = [*_implied_by_trust(flows, wanted.trusted)]
    proof = verify_policies([policy | {"spec": spec}], flows + implied, wanted, home).proof
    proof = structs.replace(proof, kept=proof.kept - len(implied))
    if public := [{"fromEntities": ["world"], **ports} for ports in build_ports(wanted.public)]:
        spec["ingress"] = [*filter(None, spec["ingress"]), *public]
    notes = [line for reason, some in sorted(left_out.items()) for line in _describe_left_out(reason, some)]
    if any("world" in rule.get("toEntities", ()) for rule in spec["egress"]):
        notes.append("an egress rule allows 'world', because its destinations exceed --most-addresses")
    return Proposal((policy | {"spec": spec},), proof, tuple(notes))


def _as_one_node(flows: Iterable[RecordedFlow], wanted: NodeFilter, node: RecordedPeer) -> Iterator[RecordedFlow]:
    """Yield the nodes' flows as those of one node. A trusted network replaces its addresses."""
    node = structs.replace(node, labels=(Reserved.HOST.label,))
    for flow in flows:
        verdict = PolicyVerdict.ALLOWED if flow.verdict is PolicyVerdict.AUDITED else flow.verdict
        if wanted.admits(flow.source):
            yield structs.replace(flow, source=node, destination=_plain_peer(flow.destination), verdict=verdict)
        elif wanted.admits(flow.destination):
            source = _plain_peer(flow.source)
            if network := _find_network(source, wanted.trusted):
                source = structs.replace(source, address=str(network))
            yield structs.replace(flow, source=source, destination=node, verdict=verdict)


def _plain_peer(end: RecordedPeer) -> RecordedPeer:
    """Drop the labels of a node or an address that depend on the policies at the time."""
    for entity in (Reserved.KUBE_APISERVER, Reserved.REMOTE_NODE):
        if entity.label in end.labels and not end.address:
            return structs.replace(end, labels=tuple(sorted({entity.label, Reserved.REMOTE_NODE.label})))
    has_family = end.labels in ((Reserved.WORLD_IPV4.label,), (Reserved.WORLD_IPV6.label,))
    return structs.replace(end, labels=(Reserved.WORLD.label,)) if has_family else end


def _implied_by_trust(flows: Sequence[ObservedFlow], trusted: Sequence[Prefix]) -> Iterator[ObservedFlow]:
    """Yield the inbound flows that the node's destinations may open because they are trusted."""
    servers = {flow.destination for flow in flows if _find_network(flow.destination, trusted)}
    for flow in flows:
        if flow.passed and (network := _find_network(flow.source, trusted)):
            yield from (replace(flow, source=each) for each in servers if _find_network(each, [network]))


def _find_network(end: RecordedPeer, networks: Iterable[Prefix]) -> Prefix | None:
    address = ip_network(end.address) if end.address else None
    return next((each for each in networks if address and within(address, each)), None)


def _find_objection(flow: ObservedFlow, wanted: NodeFilter) -> str:
    """Return why a flow must not become a rule; empty if it may."""
    source, packet = flow.source, flow.packet
    if Reserved.POD.label in (*source.labels, *flow.destination.labels):
        return _UNKNOWN
    if source.node:
        return ""
    has_socket = packet.protocol in (IpProtocol.TCP, IpProtocol.UDP)
    if has_socket and wanted.listening is not None and (packet.protocol, packet.port) not in wanted.listening:
        return _CLOSED
    is_external = source.address and Reserved.KUBE_APISERVER.label not in source.labels
    return _PUBLIC if is_external and not _find_network(source, (*PRIVATE, *wanted.trusted)) else ""


def _describe_left_out(reason: str, flows: Sequence[ObservedFlow]) -> Iterator[str]:
    peers: dict[str, dict[str, None]] = {}
    for flow in flows:
        way, peer = ("to", flow.destination) if flow.source.node else ("from", flow.source)
        peers.setdefault(f"{flow.packet} {way}", {})[name_of(peer)] = None
    yield f"LEFT OUT, because {reason}:"
    for port, names in [*peers.items()][:MAX_LISTED_PORTS]:
        yield f"  {port} {join_few(names, MAX_LISTED_PEERS)}"
    if len(peers) > MAX_LISTED_PORTS:
        yield f"  and {len(peers) - MAX_LISTED_PORTS} more ports"


def _selector(wanted: NodeFilter, nodes: Mapping[str, RecordedPeer]) -> Json:
    if wanted.node_labels:
        return {"matchLabels": dict(sorted(wanted.node_labels))}
    names = sorted(node_labels_of(end).get(HOSTNAME_LABEL, name) for name, end in nodes.items())
    if len(names) == 1:
        return {"matchLabels": {HOSTNAME_LABEL: names[0]}}
    return {"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": names}]}
