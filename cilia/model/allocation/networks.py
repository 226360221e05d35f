"""The cluster's ClusterIP ranges, and the addresses that are already used for other purposes."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from msgspec.json import decode

from cilia.contracts.services import NodeIpam
from cilia.contracts.tables import Pool
from cilia.runtime.net.spans import Span, ip_to_int

CLUSTER_NETWORKS: Final = ("10.96.0.0/16", "172.30.0.0/16", "fd00:96::/112")
ALL_NETWORKS: Final = ("0.0.0.0/0", "::/0")
RESERVED_PORTS: Final = (22, 2379, 2380, 4222, 4240, 6443, 8472, 10_250)


class NetworkSettings(NamedTuple):
    """The loadbalancer's settings of the same names."""

    cluster_networks: tuple[str, ...] = CLUSTER_NETWORKS
    kubernetes_networks: tuple[str, ...] = ()
    external_networks: tuple[str, ...] = ()
    redirect_networks: tuple[str, ...] = ()
    reserved_ports: tuple[int, ...] = ()
    node_ipam: NodeIpam = NodeIpam.DISABLED


class PodPool(NamedTuple):
    """Pool of the pods' addresses."""

    spans: tuple[Span, ...]
    excluded: tuple[Span, ...]
    row: Pool

    @classmethod
    def read(cls, value: bytes) -> "PodPool":
        """Read a pool's row."""
        return cls.of(decode(value, type=Pool))

    @classmethod
    def of(cls, pool: Pool) -> "PodPool":
        """Return the addresses of a pool."""
        return cls(tuple(map(Span.of, pool.cidrs)), tuple(map(Span.of, pool.excluded)), pool)

    def overlaps(self, span: Span) -> bool:
        """Return True if a pod could be allocated an address in ``span``."""
        is_excluded = any(each.has(span.first) and each.has(span.last) for each in self.excluded)
        return not is_excluded and any(map(span.overlaps, self.spans))


class Networks:
    """The network settings, resolved against the cluster's current pod pools and nodes.

    Attributes:
        cluster: The ClusterIP range of each IP family that pods use.
        external: The networks of the addresses that Services may bring along.
        node_at: Returns the node that has an address, or the empty string.
    """

    def __init__(
        self, config: NetworkSettings, pod_pools: Mapping[str, PodPool], node_at: Callable[[str], str]
    ) -> None:
        self._pod_pools, self.node_at = pod_pools, node_at
        self.external = tuple(map(Span.of, config.external_networks or ALL_NETWORKS))
        self.redirectable = tuple(map(Span.of, config.redirect_networks))
        self.reserved_ports, self.node_ipam = config.reserved_ports, config.node_ipam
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
        number, node = ip_to_int(address), self.node_at(address)
        return self.describe_overlap(Span(number, number)) or (node and f"node {node}")
