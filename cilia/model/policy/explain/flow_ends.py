"""Resolves a flow's source and destination into the form that selectors match.

Each can be a pod, an identity, an entity, an address, a DNS name or a hypothetical pod.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple, Protocol

from cilia.contracts.explanations import PeerSelector
from cilia.contracts.gateway_labels import INGRESS, gateway_of
from cilia.contracts.identities import Reserved, is_own_node, prefix_range
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, BadLabel, Label, Labels, parse_labels, workload
from cilia.contracts.names import POD_OF
from cilia.contracts.networks import DOCKER_PREFIX
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.gateways import ALL_REPLICAS, select_replicas
from cilia.model.policy.engine.reserved import labels_of_prefix, world_identity
from cilia.model.policy.engine.rules import Prefix
from cilia.model.policy.engine.selectors import Peer, make_peer
from cilia.model.policy.engine.verdict import is_external
from cilia.model.policy.explain.names import external_name
from cilia.model.policy.explain.packet import Packet

ENTITIES: Final = {item.label.removeprefix("reserved:"): Identity(item) for item in Reserved}
NOT_ALLOCATED: Final = Identity(0)


class IpOwner(NamedTuple):
    """The pod or node that has a given name or address.

    Attributes:
        name: A pod's ``namespace/name``, or a node's name.
        node: The name of the node itself, or of the pod's node; empty if unknown.
        host: A node's identity for its own pods.
        gateway: The identity of the gateway address from which a named node connects to the pods
            of other nodes; None if it connects from its own address.
    """

    name: str
    identity: Identity
    node: str = ""
    is_node: bool = False
    host: Identity = Identity(Reserved.HOST)
    gateway: Identity | None = None


class Directory(Protocol):
    """Looks up the cluster's pods and nodes."""

    def pod(self, name: str) -> IpOwner | None:
        """Return a pod by ``namespace/name``."""
        ...

    def at(self, address: str) -> IpOwner | None:
        """Return the pod, the node or the external API server that has an address."""
        ...


class UnknownPeer(PolicyError):
    """A flow's source or destination cannot be resolved in this cluster."""

    def __init__(
        self, name: str, reason: str = "is not a pod, workload, node, identity, entity or address of this cluster"
    ) -> None:
        super().__init__(f"{name!r} {reason}")
        self.name = name


@dataclass(frozen=True, slots=True)
class FlowEnd:
    """The source or destination of a flow.

    Attributes:
        is_subject: Policies are enforced for this party.
        address: The address of an external party, if known.
        owner: The pod or node, if the party is in the cluster.
        names: DNS names by which the source has looked up this destination.
        resolvers: The DNS servers of a source, with their ports; empty if they are unknown.
        ip_version: The flow's address family, which ``networks`` needs for a pod.
    """

    name: str
    peer: Peer
    is_subject: bool
    address: Prefix | None = None
    owner: IpOwner | None = None
    names: tuple[str, ...] = ()
    resolvers: tuple[tuple["FlowEnd", Packet], ...] = ()
    ip_version: int = 4

    @property
    def is_external(self) -> bool:
        """Whether ``toFQDNs`` can apply to it."""
        return is_external(self.peer.identity)

    @property
    def namespace(self) -> str:
        """The workload's namespace; empty if the party is not a workload."""
        return self.peer.labels.get(("k8s", NAMESPACE), "")

    def number(self, port: str, protocol: int) -> int | None:
        """Resolve a port number or name. Return None if the name is undefined or ambiguous."""
        if port.isdigit():
            return int(port)
        found = {item.port for item in self.peer.ports if (item.name, item.protocol) == (port, protocol)}
        return found.pop() if len(found) == 1 else None


def resolve_ends(
    engine: Engine, source: PeerSelector, destination: PeerSelector, directory: Directory
) -> tuple[FlowEnd, FlowEnd]:
    """Resolve a flow's source and destination. For its own pods, a node resolves to ``host``.

    Raises:
        UnknownPeer: The source or the destination does not exist.
    """
    one = resolve_end(engine, source, directory)
    is_known = destination.labels or "." not in destination.name or _find_named(destination, directory)
    name = "" if is_known else external_name(destination.name)
    other = end_of_name(engine, name) if name else resolve_end(engine, destination, directory)
    if one.owner is not None and one.owner.gateway is not None and other.is_subject:
        one = _end_of_owner(engine, one.owner._replace(identity=one.owner.gateway))
    version = 6 if ":" in source.name + destination.name else 4
    return _as_seen_by(engine, one, other), replace(_as_seen_by(engine, other, one), ip_version=version)


def _as_seen_by(engine: Engine, peer: FlowEnd, other: FlowEnd) -> FlowEnd:
    own, its = peer.owner, other.owner
    if own is None or its is None or not own.is_node or its.is_node or own.node != its.node:
        return peer
    return replace(end_of_identity(engine, own.host, peer.name), owner=own)


def resolve_end(engine: Engine, peer: PeerSelector, directory: Directory) -> FlowEnd:
    """Resolve one end of a flow. A node resolves to a remote node.

    Raises:
        UnknownPeer: Nothing has this name.
    """
    if peer.labels:
        return _hypothetical_pod(engine, peer)
    if peer.name.startswith(POD_OF):
        return _end_of_owner(engine, find_unknown_pod(engine.labels, peer.name.removeprefix(POD_OF)))
    if pod := _find_named(peer, directory):
        return _end_of_owner(engine, pod)
    if peer.name.isdigit():
        return end_of_identity(engine, Identity(int(peer.name)), peer.name)
    if replica := find_replica(engine, peer.name):
        return end_of_identity(engine, replica, peer.name)
    if peer.name in ENTITIES:
        return end_of_identity(engine, ENTITIES[peer.name], peer.name)
    try:
        address = ip_address(peer.name)
    except ValueError:
        raise UnknownPeer(peer.name) from None
    owner = directory.at(str(address))
    if owner is not None and int(owner.identity) in prefix_range():
        return replace(end_of_identity(engine, owner.identity, owner.name), address=ip_network(address))
    return end_of_address(engine, ip_network(address)) if owner is None else _end_of_owner(engine, owner)


def find_replica(engine: Engine, name: str) -> Identity | None:
    """Return the identity of a gateway's replicas, given its ID or the entity ``ingress``.

    Raises:
        UnknownPeer: The entity stands for several gateways.
    """
    found = sorted(engine.select(ALL_REPLICAS if name == INGRESS.key else select_replicas(name)))
    running = [each for each in found if (peer := engine.peer(each)) and peer.prefixes]
    gateways = {gateway_of(engine.labels[each]): each for each in running or found}
    if len(gateways) > 1:
        raise UnknownPeer(name, f"matches several gateways; specify one, such as {', '.join(sorted(gateways)[:3])}")
    return next(iter(gateways.values()), None)


def _find_named(peer: PeerSelector, directory: Directory) -> IpOwner | None:
    names = (peer.name,) if "/" in peer.name else (f"{peer.namespace}/{peer.name}", peer.name)
    return next(filter(None, map(directory.pod, names)), None)


def find_unknown_pod(labels: Mapping[Identity, Labels], cluster: str) -> IpOwner:
    """Return the placeholder for a remote cluster's pods whose labels are unknown.

    Raises:
        UnknownPeer: The cluster has no such identity.
    """
    own = {cluster_label(cluster)}
    identity = next((identity for identity, each in labels.items() if each == own), None)
    if identity is None:
        raise UnknownPeer(cluster, "is not a known remote cluster")
    return IpOwner(POD_OF + cluster, identity)


def _end_of_owner(engine: Engine, owner: IpOwner) -> FlowEnd:
    return replace(end_of_identity(engine, owner.identity, owner.name), owner=owner)


def end_of_identity(engine: Engine, identity: Identity, name: str) -> FlowEnd:
    """Return the party for an identity.

    Raises:
        UnknownPeer: The engine does not know the identity.
    """
    peer = engine.peer(identity)
    if peer is None:
        raise UnknownPeer(
            name, "has an identity that the policy engine does not know; if the identity is new, try again"
        )
    if is_own_node(identity):
        peer = replace(peer, identity=Identity(Reserved.HOST))
    return FlowEnd(name, peer, identity in engine.subjects)


def end_of_address(engine: Engine, address: Prefix, more_labels: Labels = frozenset()) -> FlowEnd:
    """Return the party for an external address, labelled with its longest prefix in any policy."""
    covering = (address.supernet(new_prefix=length) for length in range(address.prefixlen, 0, -1))
    prefix = next((each for each in covering if each in engine.prefixes), address.supernet(new_prefix=0))
    dual_stack = engine.options.dual_stack
    labels = labels_of_prefix(prefix, dual_stack=dual_stack) | more_labels
    peer = make_peer(world_identity(prefix, dual_stack=dual_stack), labels, named=engine.named)
    return FlowEnd(str(address.network_address), peer, False, address)


def end_of_name(engine: Engine, name: str) -> FlowEnd:
    """Return a DNS name as an external IPv4 destination in none of the policies' prefixes."""
    return replace(end_of_address(engine, ip_network("0.0.0.0/0")), name=name, address=None, names=(name,))


def _hypothetical_pod(engine: Engine, end: PeerSelector) -> FlowEnd:
    """Return a hypothetical pod with the given labels. Namespace labels come from existing pods."""
    try:
        given = parse_labels(end.labels)
    except BadLabel as error:
        raise UnknownPeer(",".join(end.labels), str(error)) from error
    cluster = engine.home.remote_of(given)
    of_namespace = engine.labels_in_namespace(end.namespace, cluster)
    known = {key.removeprefix(NAMESPACE_LABELS): value for key, value in of_namespace.items()}
    place = {each for each in workload(end.namespace, {}, known) if (each.source, each.key) not in _label_keys(given)}
    place |= _networks_of(engine, given | place)
    peer = make_peer(NOT_ALLOCATED, given | place, home=engine.home)
    return FlowEnd(f"{end.namespace}/{{{','.join(sorted(end.labels))}}}", peer, is_subject=not cluster)


def _networks_of(engine: Engine, labels: Labels) -> Labels:
    """Return the network labels of the containers that have some labels, if they all agree."""
    matching = filter(labels.issubset, engine.labels.values()) if engine.networks.keys else ()
    found = {frozenset(label for label in each if label.key.startswith(DOCKER_PREFIX)) for each in matching}
    return found.pop() if len(found) == 1 else frozenset()


def _label_keys(labels: frozenset[Label]) -> set[tuple[str, str]]:
    return {(label.source, label.key) for label in labels}
