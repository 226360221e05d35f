"""Settings of the loadbalancer component: the networks and ports that Services may use."""

from ipaddress import ip_network

from cilia.contracts.services import NodeIpam
from cilia.model.allocation.networks import CLUSTER_NETWORKS, RESERVED_PORTS, NetworkSettings
from cilia.runtime.errors import check_setting
from cilia.store.replica.config import ReplicaConfig
from services.loadbalancer.gateways.settings import GatewayConfig, IngressConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The loadbalancer component stores Services, allocates their addresses and publishes their
    backends.
    """

    cluster_networks: tuple[str, ...] = CLUSTER_NETWORKS
    """Networks for ClusterIPs. Cilia uses the first network of each address family that overlaps no
    pod pool.
    """
    kubernetes_networks: tuple[str, ...] = ()
    """Networks from which Kubernetes allocates ClusterIPs. Cilia allows no pool, external IP or
    ClusterIP of its own there.
    """
    external_networks: tuple[str, ...] = ()
    """Networks in which external IPs also serve pods and nodes. If it is set, all other external
    IPs and third-party LoadBalancer addresses are rejected. If it is empty, an external IP that is
    in no LoadBalancer pool serves only clients outside the cluster.
    """
    redirect_networks: tuple[str, ...] = ()
    """Networks in which the ``addressMatcher`` of a local redirect policy may take addresses. If
    empty, only policies with a ``serviceMatcher`` are accepted.
    """
    reserved_ports: tuple[int, ...] = RESERVED_PORTS
    """Ports that Services cannot use on the nodes' addresses, because the nodes need them."""
    node_ipam: NodeIpam = NodeIpam.DISABLED
    """Give the nodes' own addresses to LoadBalancers of the class ``io.cilium/node``, and with
    ``default`` also to those without a class. The kubernetes component needs the same value.
    """
    egress_gateway: bool = False
    """Accept CiliumEgressGatewayPolicies. It must be equal here and in all agents."""
    gateway: GatewayConfig = GatewayConfig()
    ingress: IngressConfig = IngressConfig()

    def __post_init__(self) -> None:
        super().__post_init__()
        for field in ("cluster_networks", "kubernetes_networks", "external_networks", "redirect_networks"):
            check_setting(field, getattr(self, field), ip_network)

    @property
    def networks(self) -> NetworkSettings:
        """The settings that the allocator needs."""
        return NetworkSettings(
            self.cluster_networks,
            self.kubernetes_networks,
            self.external_networks,
            self.redirect_networks,
            self.reserved_ports,
            self.node_ipam,
        )
