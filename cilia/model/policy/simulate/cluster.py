"""Simulates a cluster that a file describes, to compute policy verdicts for its pods offline."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network

from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.identities import Numbering, Reserved, host_range, node_range, prefix_range
from cilia.contracts.ids import Identity
from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.labels import Labels, named_port_labels, node, parse_labels, workload
from cilia.contracts.names import POD_OF
from cilia.contracts.node_labels import HOSTNAME_LABEL, OS_LABEL
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, IdentityPut, PolicyPut, ServiceChanged
from cilia.model.policy.engine.node_criteria import API_SERVER, NodeCriteria, criteria_of
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.pod_criteria import PodNetworks, pod_criteria_of
from cilia.model.policy.engine.reserved import labels_of_prefix, world_identity
from cilia.model.policy.engine.rules import Policy, Prefix, within
from cilia.model.policy.engine.selectors import ContainerPort
from cilia.model.policy.engine.service_peers import with_peers
from cilia.model.policy.engine.verdict import StateLookup, Verdict
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import (
    ENTITIES,
    FlowEnd,
    IpOwner,
    end_of_address,
    end_of_identity,
    end_of_name,
    find_replica,
    find_unknown_pod,
)
from cilia.model.policy.explain.host_evaluation import RuleSelector
from cilia.model.policy.explain.hosts import Firewalls, NodeFirewall
from cilia.model.policy.explain.names import external_name, read_name
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.prohibited import is_prohibited
from cilia.model.policy.language.parse import ParsedPolicy, parse_policies
from cilia.model.policy.simulate.description import (
    BadDescription,
    DescribedNode,
    DescribedPort,
    DescribedService,
    Description,
)


@dataclass(frozen=True, slots=True)
class DescribedEnd:
    """A source or destination in a described cluster.

    Attributes:
        ports: Its named ports.
        address: The address of an external party.
        node: Name of the node that it is or runs on; empty if none is described.
        host: A node's identity for its own pods; None if it is not a node.
        is_fqdn: It is an external destination, and ``name`` is its DNS name.
        is_ipv6: It is a pod or node that was given by an IPv6 address.
    """

    name: str
    identity: Identity
    ports: frozenset[ContainerPort] = frozenset()
    address: Prefix | None = None
    node: str = ""
    host: Identity | None = None
    is_fqdn: bool = False
    is_ipv6: bool = False

    def number(self, port: str, protocol: int) -> int | None:
        """Resolve a port number or name. Return None if the name is undefined."""
        if port.isdigit():
            return int(port)
        return next((item.port for item in self.ports if (item.name, item.protocol) == (port, protocol)), None)


@dataclass(frozen=True, slots=True)
class FlowVerdict:
    """A flow's egress and ingress verdicts. A side where no policy is enforced has None."""

    egress: Verdict | None
    ingress: Verdict | None

    @property
    def allowed(self) -> bool:
        """Whether both sides allow the flow."""
        return all(side is None or side.allowed for side in (self.egress, self.ingress))


class DescribedCluster:
    """A cluster description, loaded into the same engine that the policy component uses."""

    def __init__(self, description: Description, policies: Sequence[ParsedPolicy]) -> None:
        self.description = description
        options = Options(mode=description.mode, dual_stack=description.dual_stack, cluster=description.cluster)
        self.engine = Engine(replace(options, networks=_remote_networks(description)))
        self.engine.apply(map(_service_event, description.services))
        self.policies = {item.key: with_peers(item.policy, self.engine.services) for item in policies}
        self._labels: dict[Labels, Identity] = {}
        self._numberings = {"": Numbering()}
        """The identity numbering of each cluster. The first remote cluster has the ID 2."""
        self._members: dict[Identity, tuple[set[str], set[ContainerPort]]] = {}
        self._servers = {*map(_read_server, description.kube_apiserver_addresses)}
        named = _policy_prefixes(self.policies.values()) | self._servers
        self._prefixes = dict(zip(_sort_prefixes(named), prefix_range(), strict=False))
        self._criteria = NodeCriteria(cidrs_match_nodes=description.policy_cidr_match_mode == "nodes")
        for key, policy in self.policies.items():
            self._criteria.put(key, criteria_of(policy))
        nodes = (self._node_peer(item, *item.addresses[:1]) for item in description.nodes)
        self.parties = {peer.name: peer for peer in (*self._load_identities(), *self._load_pods(), *nodes)}
        self._at = dict(self._addresses())
        self._unknown_pods = dict(self._find_unknown_pods())
        modes = [each.event for item in policies if (each := item.enforcement) is not None]
        self.engine.apply([*map(PolicyPut, self.policies.values()), *modes, *self._engine_events()])
        self.pods = {name: peer.identity for name, peer in self.parties.items()}
        outside = (*description.addresses, *description.entities)
        self.parties |= {name: self.find(name) for name in outside}
        self.fqdns = [self._fqdn_peer(read_name("fqdns", name)) for name in description.fqdns]
        self._evaluator = Evaluator(self.engine)
        self._states: dict[tuple[Identity, int], StateLookup] = {}
        self.firewalls = describe_firewalls(description, self.engine)

    def pod(self, name: str) -> IpOwner | None:
        """Return a pod by ``namespace/name``, or a node (:class:`.Directory` of explanations)."""
        if name.count("/") == 2:
            name = name.removeprefix(f"{self.description.cluster}/")
        return _address_owner(self.parties[name]) if name in self.pods else None

    def at(self, address: str) -> IpOwner | None:
        """Return the pod, node or API server that has an address."""
        return _address_owner(self._at[address]) if address in self._at else None

    def find(self, name: str) -> DescribedEnd:
        """Return the party for a pod name, an identity ID, an entity or an address.

        Raises:
            BadDescription, UnknownParty: There is no such party.
        """
        if name in self.parties:
            return self.parties[name]
        if f"default/{name}" in self.parties:
            return self.parties[f"default/{name}"]
        if name.startswith(POD_OF):
            return DescribedEnd(name, find_unknown_pod(self.engine.labels, name.removeprefix(POD_OF)).identity)
        if replica := find_replica(self.engine, name):
            return DescribedEnd(name, replica)
        if name in ENTITIES:
            return DescribedEnd(name, ENTITIES[name])
        try:
            address = ip_network(ip_address(name))
        except ValueError:
            raise BadDescription(repr(name), "is not a pod, identity, entity or address of this cluster") from None
        if known := self._at.get(str(address.network_address)):
            return replace(known, is_ipv6=address.version == 6)
        return DescribedEnd(name, self.identity_of(address), address=address)

    def find_destination(self, text: str) -> DescribedEnd:
        """Return a party as :meth:`find` does, or else the external destination with a DNS name."""
        try:
            return self.find(text)
        except BadDescription:
            if name := external_name(text):
                return self._fqdn_peer(name)
            raise

    def flow_end(self, end: DescribedEnd, other: DescribedEnd) -> FlowEnd:
        """Return a party as explanations need it. With the host firewall, it keeps its node."""
        if end.is_fqdn:
            return end_of_name(self.engine, end.name)
        if end.address is not None:
            return end_of_address(self.engine, end.address)
        version = _ip_version(end, other)
        if not self.description.host_firewall or not end.node:
            return replace(end_of_identity(self.engine, end.identity, end.name), ip_version=version)
        identity = end.host if end.host and end.node == other.node else end.identity
        return replace(end_of_identity(self.engine, identity, end.name), owner=_address_owner(end), ip_version=version)

    def _fqdn_peer(self, name: str) -> DescribedEnd:
        return DescribedEnd(name, end_of_name(self.engine, name).peer.identity, is_fqdn=True)

    def identity_of(self, address: Prefix) -> Identity:
        """Return an external address's identity: its longest prefix in any policy, or the world."""
        covering = [prefix for prefix in self._prefixes if within(address, prefix)]
        if covering:
            return Identity(self._prefixes[max(covering, key=lambda prefix: prefix.prefixlen)])
        return world_identity(address, dual_stack=self.description.dual_stack)

    def evaluate(self, source: DescribedEnd, destination: DescribedEnd, *, protocol: int, port: int) -> FlowVerdict:
        """Return the verdicts on a flow, from the policy map entries that the kernel would have."""

        def side(subject: DescribedEnd, peer: DescribedEnd, egress: bool) -> Verdict | None:
            state = self._map_state(subject.identity, _ip_version(subject, peer))
            if state is None:
                return None
            if is_prohibited(peer.identity, peer.address, Packet(protocol, port), egress=egress):
                return Verdict(False)
            identity = peer.host if peer.host and peer.node == subject.node else peer.identity
            is_learnt = peer.is_fqdn and self._evaluator.can_resolve(
                end_of_identity(self.engine, subject.identity, subject.name), peer.name
            )
            names = (peer.name,) if is_learnt else ()
            return state.decide(identity, egress=egress, protocol=protocol, port=port, names=names)

        return FlowVerdict(side(source, destination, True), side(destination, source, False))

    def _map_state(self, subject: Identity, version: int) -> StateLookup | None:
        if subject not in self.engine.subjects:
            return None
        if (key := (subject, version)) not in self._states:
            self._states[key] = StateLookup(self.engine.map_state(subject), self._unknown_pods.get, ip_version=version)
        return self._states[key]

    def _load_identities(self) -> Iterator[DescribedEnd]:
        for item in self.description.identities:
            identity, ports = Identity(item.id), _named_ports(item.ports)
            self._labels[parse_labels(item.labels) | _port_labels(item.ports)] = identity
            self._add_endpoint(identity, item.addresses, ports)
            yield DescribedEnd(str(item.id), identity, ports)

    def _load_pods(self) -> Iterator[DescribedEnd]:
        networks = PodNetworks(each for policy in self.policies.values() for each in pod_criteria_of(policy))
        for pod in self.description.pods:
            labels = workload(pod.namespace, pod.labels, self.description.namespaces.get(pod.namespace))
            if pod.gateway:
                labels = replica_labels(
                    f"{pod.namespace}/{pod.gateway}", self.description.namespaces.get(pod.namespace)
                )
            elif pod.cluster in ("", self.description.cluster):
                labels |= networks.labels_of(str(ip_address(each)) for each in pod.addresses)
            if cluster := pod.cluster or self.description.cluster:
                labels |= {cluster_label(cluster)}
            labels |= _port_labels(pod.ports)
            identity, ports = self._allocate_identity(labels), _named_ports(pod.ports)
            self._add_endpoint(identity, pod.addresses, ports)
            yield DescribedEnd(self.description.name_of(pod), identity, ports, node=pod.node)

    def _allocate_identity(self, labels: Labels) -> Identity:
        if labels not in self._labels:
            taken, numbers = set(self._labels.values()), self._numbering(self.engine.home.remote_of(labels)).numbers
            self._labels[labels] = next(Identity(number) for number in numbers if number not in taken)
        return self._labels[labels]

    def _numbering(self, remote: str) -> Numbering:
        return self._numberings.setdefault(remote, Numbering(len(self._numberings) + 1))

    def _find_unknown_pods(self) -> Iterator[tuple[Identity, Identity]]:
        """Yield each identity of a remote cluster with that cluster's unknown pod."""
        for labels, identity in [*self._labels.items()]:
            if cluster := self.engine.home.remote_of(labels):
                unknown = self._labels.setdefault(
                    frozenset({cluster_label(cluster)}), self._numbering(cluster).unknown_pod
                )
                yield from ((identity, unknown), (unknown, unknown))

    def _addresses(self) -> Iterator[tuple[str, DescribedEnd]]:
        for server in self._servers:
            yield str(server[0]), DescribedEnd(str(server[0]), self.identity_of(server), address=server)
        for pod in self.description.pods:
            yield from ((str(ip_address(each)), self.parties[self.description.name_of(pod)]) for each in pod.addresses)
        for item in self.description.nodes:
            yield from ((str(ip_address(each)), self._node_peer(item, each)) for each in item.addresses)

    def _node_peer(self, item: DescribedNode, address: str = "") -> DescribedEnd:
        """Return a node as the peer at one of its addresses."""
        node(f"{key}={value}" for key, value in item.labels.items())  # refuses invalid labels
        labels = self._criteria.selected_labels({HOSTNAME_LABEL: item.name, OS_LABEL: "linux"}) | item.labels
        prefixes = {each: ip_network(ip_address(each)) for each in item.addresses}
        is_api_server = not self._servers.isdisjoint(prefixes.values())
        remote, host = self._criteria.labels_of(prefixes.get(address), labels, is_api_server=is_api_server)
        identity = self._number(remote, node_range(), Reserved.REMOTE_NODE)
        return DescribedEnd(item.name, identity, node=item.name, host=self._number(host, host_range(), Reserved.HOST))

    def _number(self, labels: Labels, numbers: range, default: Reserved) -> Identity:
        if labels and labels not in self._labels:
            self._labels[labels] = Identity(numbers[sum(each in numbers for each in self._labels.values())])
        return self._labels[labels] if labels else Identity(default)

    def _add_endpoint(self, identity: Identity, addresses: Iterable[str], ports: frozenset[ContainerPort]) -> None:
        held, named = self._members.setdefault(identity, (set(), set()))
        held.update(addresses)
        named.update(ports)

    def _engine_events(self) -> Iterator[IdentityPut | EndpointsChanged]:
        for labels, identity in self._labels.items():
            yield IdentityPut(identity, labels)
        for identity, (addresses, ports) in self._members.items():
            yield EndpointsChanged(identity, frozenset(addresses), frozenset(ports))
        for prefix, number in self._prefixes.items():
            labels = labels_of_prefix(prefix, dual_stack=self.description.dual_stack)
            yield IdentityPut(Identity(number), labels | {API_SERVER} if prefix in self._servers else labels)


def _ip_version(one: DescribedEnd, other: DescribedEnd) -> int:
    return 6 if one.is_ipv6 or other.is_ipv6 else 4


def _remote_networks(description: Description) -> tuple[ClusterNetworks, ...]:
    """Take the addresses of each remote cluster's described pods for its networks."""
    found: dict[str, list[str]] = {}
    for pod in description.pods:
        if pod.cluster not in ("", description.cluster):
            found.setdefault(pod.cluster, []).extend(pod.addresses)
    return tuple(ClusterNetworks(name, tuple(addresses)) for name, addresses in found.items())


def build_cluster(description: Description, *, source: str = "", more_policies: str = "") -> DescribedCluster:
    """Build a cluster with the policies in a description and in ``more_policies``.

    Raises:
        BadPolicy: A policy is invalid.
        BadDescription: The description contradicts itself.
    """
    texts = [text for text in (description.policies_text, more_policies) if text.strip()]
    parsed = parse_policies(
        "\n---\n".join(texts),
        source=source,
        allow_unenforced=description.allow_unenforced,
    )
    names = [*map(description.name_of, description.pods)]
    for name in names:
        if names.count(name) > 1:
            raise BadDescription(source, f"the pod {name} is defined twice")
    nodes = {"", *(item.name for item in description.nodes)}
    for pod in description.pods:
        if pod.gateway and pod.labels:
            raise BadDescription(source, f"the pod {description.name_of(pod)} cannot have both 'gateway' and 'labels'")
        if pod.node not in nodes:
            raise BadDescription(
                source, f"the node {pod.node!r} of pod {description.name_of(pod)} is not listed under 'nodes'"
            )
    try:
        return DescribedCluster(description, parsed)
    except ValueError as error:  # labels and addresses
        raise BadDescription(source, str(error)) from error


def _read_server(text: str) -> Prefix:
    try:
        return ip_network(ip_address(text))
    except ValueError as error:
        raise ValueError(f"kube_apiserver_addresses: {error}") from error


def _address_owner(peer: DescribedEnd) -> IpOwner:
    return IpOwner(peer.name, peer.identity, peer.node, peer.host is not None, peer.host or Identity(Reserved.HOST))


def _service_event(item: DescribedService) -> ServiceChanged:
    name, addresses = f"{item.namespace}/{item.name}", tuple(str(ip_address(each)) for each in item.backends)
    return ServiceChanged(
        name,
        ServicePart(name, labels=item.labels, selector=item.selector, addresses=addresses, is_global=item.is_global),
    )


def _port_labels(ports: Iterable[DescribedPort]) -> Labels:
    return named_port_labels((item.name, item.protocol, item.port) for item in ports)


def _named_ports(ports: Iterable[DescribedPort]) -> frozenset[ContainerPort]:
    return frozenset(ContainerPort(item.name, TRANSPORTS[item.protocol], item.port) for item in ports)


def _policy_prefixes(policies: Iterable[Policy]) -> set[Prefix]:
    return {prefix for policy in policies for prefix in policy.prefixes if prefix.prefixlen}


def _sort_prefixes(prefixes: Iterable[Prefix]) -> list[Prefix]:
    return sorted(prefixes, key=lambda prefix: (prefix.version, int(prefix.network_address), prefix.prefixlen))


def describe_firewalls(description: Description, engine: Engine) -> Firewalls:
    """Return the firewalls that the nodes have once they have confirmed the engine's policies."""
    if not description.host_firewall:
        return Firewalls(otherwise="host policies are not evaluated, because the file lacks 'host_firewall: true'")
    selector = RuleSelector(engine.policies.values(), engine.mode, audit=engine.audit)
    labels = {each.name: {HOSTNAME_LABEL: each.name, OS_LABEL: "linux"} | each.labels for each in description.nodes}
    return Firewalls(True, {node: NodeFirewall(node, own, selector.select(own)) for node, own in labels.items()}.get)
