"""Finds the pod or node with a given name or address in the running cluster. No I/O.

It scans all endpoints and nodes, which is fast enough for interactive queries.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from cilia.contracts.identities import Reserved, is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import Labels, from_canonical, node
from cilia.contracts.mesh import cluster_of
from cilia.contracts.names import workload_of
from cilia.contracts.node_addresses import AddressLabels
from cilia.contracts.tables import Endpoint, Node
from cilia.model.policy.explain.flow_ends import IpOwner, UnknownPeer, find_unknown_pod


class RemoteRows(NamedTuple):
    """A subset of the endpoints, nodes and pod networks of remote clusters."""

    endpoints: list[Endpoint]
    nodes: list[Node]
    pod_networks: dict[str, tuple[str, ...]]


def has_address(networks: Iterable[str], text: str) -> bool:
    """Return True if a text is an address in one of some networks."""
    try:
        return any(ip_address(text) in ip_network(each) for each in networks)
    except ValueError:
        return False


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """Endpoints and nodes of one moment; a
    :class:`~cilia.model.policy.explain.flow_ends.Directory`.
    """

    endpoints: Collection[Endpoint]
    nodes: Sequence[Node]
    labels: Mapping[Identity, Labels]
    """Labels of all identities."""
    cluster: str = ""
    """The local cluster's name."""
    pod_networks: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Networks of remote clusters' pods, by cluster."""
    addresses: Mapping[str, AddressLabels] = field(default_factory=dict)
    """Stored labels of the addresses of nodes and API servers, by prefix."""
    search: Callable[[str], Iterable[Endpoint]] | None = None
    """Finds further endpoints: at least those with a given node, namespace or address."""

    def pod(self, name: str) -> IpOwner | None:
        """Find a pod by ``namespace/name`` or ``node/id``, the pods of a workload, or a node.

        A name with two parts can be prefixed with ``cluster/``.

        Raises:
            UnknownPeer: The name matches pods with different identities.
        """
        place, slash, own = name.rpartition("/")
        cluster, _, scope = place.rpartition("/")
        if cluster == self.cluster:
            cluster, place = "", scope
        if not slash:
            return next((self._named_node(machine) for machine in self.nodes if machine.name == name), None)
        near = [row for row in self._candidates(scope) if row.namespace == scope or row.node == place]
        near = [row for row in near if cluster_of(row.node) == cluster]
        exact = [
            row for row in near if (scope, own) == (row.namespace, row.name) or (place, own) == (row.node, str(row.id))
        ]
        rows = exact or [row for row in near if row.namespace == scope and workload_of(row.name, row.owner) == own]
        different = [*{row.identity: row for row in rows}.values()]
        if len(different) > 1:
            some = (f"{row.node}/{row.id}" if exact else f"{place}/{row.name}" for row in different[:3])
            raise UnknownPeer(name, f"matches pods with different labels; specify one of: {', '.join(some)}")
        if len(rows) > 1:
            return IpOwner(name, rows[0].identity)
        return _pod_owner(rows[0]) if rows else None

    def at(self, address: str) -> IpOwner | None:
        """Return the pod, the node or the external API server that has an address."""
        for row in self._candidates(address):
            if address in (row.ipv4, row.ipv6):
                return _pod_owner(row)
        for machine in self.nodes:
            if address in (machine.ipv4, machine.ipv6, *machine.gateways, *machine.addresses):
                return self._node(machine, address)
        stored = self.addresses.get(str(ip_network(address)))
        if stored and (identity := self._find(from_canonical(stored.labels), Reserved.UNKNOWN)):
            return IpOwner(address, identity)
        holders = (name for name, networks in self.pod_networks.items() if has_address(networks, address))
        return next((find_unknown_pod(self.labels, name) for name in holders), None)

    def _candidates(self, text: str) -> Iterable[Endpoint]:
        if self.search:
            yield from self.search(text)
        yield from self.endpoints

    def _named_node(self, machine: Node) -> IpOwner:
        owner = self._node(machine, machine.ipv4)
        gateway = next((each for each in machine.gateways if ":" not in each), "")
        has_tunnel = machine.routing.startswith("vxlan") or machine.wireguard
        if gateway and has_tunnel and not machine.keeps_pod_addresses:
            return owner._replace(gateway=self._node(machine, gateway).identity)
        return owner

    def _node(self, machine: Node, address: str) -> IpOwner:
        is_remote = bool(cluster_of(machine.name))
        labels, host = node(() if is_remote else machine.labels), node(())
        if not is_remote and (stored := self.addresses.get(str(ip_network(address)))):
            labels, host = from_canonical(stored.labels), from_canonical(stored.host)
        identity = self._find(labels, Reserved.REMOTE_NODE)
        return IpOwner(machine.name, identity, machine.name, is_node=True, host=self._find(host, Reserved.HOST))

    def _find(self, labels: Labels, default: Reserved) -> Identity:
        # The reserved identity kube-apiserver has the same labels as a node with an API server.
        known = (identity for identity, each in self.labels.items() if each == labels and not is_reserved(identity))
        return next(known, Identity(default))


def _pod_owner(row: Endpoint) -> IpOwner:
    cluster, name = cluster_of(row.node), f"{row.namespace}/{row.name}"
    return IpOwner(f"{cluster}/{name}" if cluster else name, row.identity, row.node)
