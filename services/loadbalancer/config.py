"""Settings of the loadbalancer."""

from ipaddress import ip_network

from cilia.errors import BadConfig
from cilia.owner.config import OwnerConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the loadbalancer, beside those of every owner."""

    cluster_networks: tuple[str, ...] = ("10.96.0.0/16", "172.30.0.0/16", "fd00:96::/112")
    """Networks for ClusterIPs; of each family the first is used in which no pod may live."""
    kubernetes_networks: tuple[str, ...] = ()
    """Networks of which Kubernetes allocates ClusterIPs; services have no other address there."""
    external_networks: tuple[str, ...] = ("0.0.0.0/0", "::/0")
    """Networks in which services may have external addresses."""
    reserved_ports: tuple[int, ...] = (22, 2379, 2380, 4222, 4240, 6443, 8472, 10_250)
    """Ports that nodes need for themselves, and that are no service's host port."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for field in ("cluster_networks", "kubernetes_networks", "external_networks"):
            for cidr in getattr(self, field):
                try:
                    ip_network(cidr)
                except ValueError as error:
                    raise BadConfig(field, cidr, source="configuration", reason=str(error)) from error
