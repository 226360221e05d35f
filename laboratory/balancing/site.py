"""The fixture of load-balancing tests: a dual-stack cluster with a backend pod on each node.

Its three clients are a pod, a node, and a host outside the cluster.
"""

from collections.abc import Mapping
from itertools import product, starmap
from socket import IPPROTO_TCP
from typing import Any

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.services import SERVICES, Service
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ClientPath, Target
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import NAMESPACE, PUBLIC_NETWORKS, address_pool, service
from services.agent.core.balancer.frontends import Kind


class Site:
    """Pods and servers in a cluster that has an external host; the caller closes it.

    Attributes:
        client: A pod on node1.
        node: The host of node1.
        world: The external host, whose router sends all public addresses to node1.
        web: Pods ``shop/web1`` on node1 and so on, labelled ``app: web`` and ``name: web1``.
    """

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.services, self.backends = cluster, Services(cluster), Backends()
        self.node, self.world = cluster.host("node1"), cluster.external_host()
        self.client = cluster.pod("node1", NAMESPACE, "client", {"app": "client"})
        self.web = [self.add_backend(node.name, node.name.replace("node", "web")) for node in cluster.state.nodes]
        self.route_via("node1")

    def add_backend(self, node: str, name: str, app: str = "web") -> Pod:
        """Create a pod, and start a backend server in it."""
        pod = self.cluster.pod(node, NAMESPACE, name, {"app": app, "name": name})
        self.backends.serve(pod)
        return pod

    def remove(self, pod: Pod) -> None:
        """Delete a pod."""
        self.backends.stop(pod)
        self.cluster.pods.remove(pod)
        pod.delete()

    def route_via(self, node: str) -> None:
        """Have the router send the LoadBalancer and external addresses to a node."""
        routes = zip(PUBLIC_NETWORKS, self.cluster.host(node).addresses, strict=True)
        ip(f"-n {self.cluster.layout.hub}", [f"route replace {network} via {address}" for network, address in routes])

    def expose(self, name: str = "web", annotations: Mapping[str, str] | None = None, **spec: Any) -> Service:
        """Apply a :func:`~.manifests.service` and the address pool; return the Service's row."""
        self.services.apply(address_pool(), service(name, annotations, **spec))
        return self.services.read(SERVICES)[f"{NAMESPACE}/{name}"]

    def targets(self, row: Service, *kinds: Kind, node: str = "node1") -> list[Target]:
        """Return a service's frontends of some kinds, in each family and at each port."""
        return [target for kind in kinds for target in self._targets(row, kind, node)]

    def ways(self, row: Service) -> list[ClientPath]:
        """Return each kind of client with each of a LoadBalancer's frontends that serves it."""
        public = self.targets(row, Kind.NODE_PORT, Kind.LOAD_BALANCER)
        inner = product((self.client, self.node), self.targets(row, Kind.CLUSTER_IP) + public)
        return [*starmap(ClientPath, inner), *(ClientPath(self.world, target) for target in public)]

    def close(self) -> None:
        """Stop the servers. The pods are left for the cluster to delete."""
        self.backends.close()

    def _targets(self, row: Service, kind: Kind, node: str) -> list[Target]:
        own = {
            Kind.CLUSTER_IP: row.cluster_ips,
            Kind.LOAD_BALANCER: row.balancer_ips,
            Kind.EXTERNAL_IP: row.external_ips,
        }
        addresses = own.get(kind, self.cluster.host(node).addresses)
        assert addresses, f"no {kind} in {row}"
        return [
            Target(
                address,
                {Kind.NODE_PORT: port.node_port, Kind.HOST_PORT: port.host_port}.get(kind, port.port),
                "tcp" if port.protocol == IPPROTO_TCP else "udp",
            )
            for address in addresses
            for port in row.ports
        ]
