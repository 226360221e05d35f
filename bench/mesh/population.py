"""Generates a simulated cluster's nodes and pods, and the etcd rows that it exports to a mesh.

The pods come from :mod:`bench.scale.population`. Cluster N numbers its nodes from 256 * N + 1,
which gives its pods a /16 of their own, and puts its nodes into 172.16.N.0/24.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from ipaddress import ip_network
from typing import Final

from msgspec.json import encode
from msgspec.structs import replace

from bench.scale.population import Growth, SimulatedPod, Size, pods_of
from bench.scale.rows import Rows, block_of, node_row, stored_row
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.keys import ExportKeys
from cilia.contracts.labels import canonical, workload
from cilia.contracts.mesh import Membership, Pulse
from cilia.contracts.tables import Node

ROUTING: Final = "vxlan:8472"
RARELY: Final = 20
"""Out of this many changes, one affects a node and one an identity. The rest affect pods."""
Row = tuple[str, bytes]


@dataclass(frozen=True)
class Population:
    """Nodes and pods of the cluster with an id."""

    id: int
    size: Size

    @property
    def name(self) -> str:
        """Name of the cluster."""
        return f"cluster-{self.id}"

    @property
    def nodes(self) -> range:
        """Numbers of its nodes."""
        return range(256 * self.id + 1, 256 * self.id + 1 + self.size.nodes)

    @property
    def keys(self) -> ExportKeys:
        """Keys of its export."""
        return ExportKeys(self.name)

    @property
    def membership(self) -> Membership:
        """The name, identity range, networks and routing mode that the cluster declares."""
        pod_network = ip_network(block_of(self.nodes[0])).supernet(new_prefix=16)
        return Membership(self.name, Numbering(self.id), (str(pod_network),), ("172.16.0.0/16",), ROUTING)

    @cached_property
    def pods(self) -> list[SimulatedPod]:
        """Its pods."""
        return [*map(self.numbered, pods_of(Growth(self.nodes, range(self.size.pods), self.nodes)))]

    def numbered(self, pod: SimulatedPod) -> SimulatedPod:
        """Return a pod with its identity in this cluster's range."""
        return pod._replace(identity=Identity(self.id << Numbering().shift | pod.identity))

    def stranger(self, namespace: str, app: str, endpoint: int) -> SimulatedPod:
        """Return a pod that is not among ``pods``, on the last node, with a spare identity."""
        labels, identity = workload(namespace, {"app": app}), Identity(Numbering().numbers[-1] - endpoint)
        return self.numbered(SimulatedPod(self.nodes[-1], EndpointId(endpoint), app, namespace, labels, identity))

    def export(self) -> Rows:
        """Yield all exported rows except the heartbeat."""
        yield self.keys.membership, encode(self.membership)
        yield from map(self._node, self.nodes)
        yield from map(self.identity, {pod.identity: pod for pod in self.pods}.values())
        yield from map(self.endpoint, self.pods)

    def pulse(self, count: int) -> Row:
        """Return the heartbeat row, which also marks the export as complete."""
        return self.keys.pulse, encode(Pulse(1, count))

    def identity(self, pod: SimulatedPod) -> Row:
        """Return the row of a pod's identity."""
        return f"{self.keys.identities}{pod.identity}", canonical(pod.labels).encode()

    def endpoint(self, pod: SimulatedPod) -> Row:
        """Return the row of a pod."""
        row = stored_row(pod)
        return f"{self.keys.endpoints}{row.node}/{row.id}", encode(row)

    def changes(self) -> Iterator[tuple[str, bytes | None]]:
        """Yield changes for ever: pods go and come, and now and then a node or an identity."""
        spares = self._node(self.nodes.stop), self.identity(self.stranger("jobs", "job", 252))
        while True:
            for number, pod in enumerate(self.pods):
                key, value = self.endpoint(pod) if number % RARELY >= len(spares) else spares[number % RARELY]
                yield from ((key, None), (key, value))

    def _node(self, number: int) -> Row:
        row = routed_node(number)
        return self.keys.nodes + row.name, encode(row)


def routed_node(number: int) -> Node:
    """Return a node's row, including its routing mode."""
    return replace(node_row(number), routing=ROUTING)
