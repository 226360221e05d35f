"""The cluster's ClusterIP ranges, and the addresses that are already used for other purposes."""

from collections.abc import Mapping

from cilia.net.spans import Span, ip_to_int
from services.loadbalancer.config import Config
from services.loadbalancer.state.readers import PodPool
from services.loadbalancer.state.topology import Topology


class Networks:
    """The network settings, resolved against the cluster's current pod pools and nodes.

    Attributes:
        cluster: The ClusterIP range of each IP family that pods use.
    """

    def __init__(self, config: Config, pod_pools: Mapping[str, PodPool], topology: Topology) -> None:
        self._pod_pools, self.topology = pod_pools, topology
        self.external = tuple(map(Span.of, config.external_networks))
        self.redirectable = tuple(map(Span.of, config.redirect_networks))
        self.reserved_ports = config.reserved_ports
        self._of_kubernetes = tuple(map(Span.of, config.kubernetes_networks))
        self.cluster: dict[int, Span] = {}
        families = {pool.spans[0].family for pool in pod_pools.values()} or {4, 6}
        for span in map(Span.of, config.cluster_networks):
            if span.family in families and not self.describe_overlap(span):
                self.cluster.setdefault(span.family, Span(span.first + 1, span.last - 1))

    @property
    def cluster_ranges(self) -> tuple[Span, ...]:
        """The ClusterIP ranges of Cilia and of Kubernetes."""
        return (*self.cluster.values(), *self._of_kubernetes)

    def describe_overlap(self, span: Span) -> str:
        """Describe the ClusterIP range or pod pool that overlaps ``span``; empty if none does."""
        if any(map(span.overlaps, self.cluster.values())):
            return "the ClusterIP range"
        if any(map(span.overlaps, self._of_kubernetes)):
            return "the Kubernetes ClusterIP range"
        return next((f"pod pool {name}" for name, pool in self._pod_pools.items() if pool.overlaps(span)), "")

    def owner_of(self, address: str) -> str:
        """Describe the range, pod pool or node that an address belongs to; empty if there is
        none.
        """
        number, node = ip_to_int(address), self.topology.node_at(address)
        return self.describe_overlap(Span(number, number)) or (node and f"node {node}")
