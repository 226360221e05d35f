"""The agent's ``balancer.*`` settings."""

from ipaddress import IPv4Network

from msgspec import Struct

from services.agent.base.datapath.loader.settings import Dispatch, SocketScope
from services.agent.base.validation import check_address, check_range

MIN_COPY_RATE, MAX_COPY_RATE = 128, 100_000


class BalancerConfig(Struct, frozen=True, kw_only=True):
    """Load balancing at sockets and in XDP, in addition to that on the pods' links and
    the uplinks.
    """

    sockets: SocketScope = SocketScope.NODE
    """Which sockets have their connections to Services load-balanced by cgroup hooks."""
    cgroup: str = ""
    """Directory of the cgroup (v2) that contains all processes of the node. If empty, the machine's
    root cgroup is used.
    """
    xdp: bool = False
    """Load-balance in XDP on the uplinks whose drivers support it."""
    dispatch: Dispatch = Dispatch.OPTION
    """How external clients' packets reach a backend on another node, with SNAT and DSR. It must be
    equal on all nodes. An overlay always tunnels them.
    """
    error_copies: int = 5000
    """Maximum number of copies of ICMP errors that the node sends per second, 128 to 100,000. A
    node that receives an error for an unknown Service flow copies it to the other nodes, because
    one of them may have that flow. 0 turns off copying.
    """
    entry_networks: tuple[str, ...] = ()
    """IPv4 networks or addresses of the nodes to which routers send Service traffic. Only these get
    copies of ICMP errors. If empty, all nodes do. Set it if ECMP is used with more than 64 nodes.
    """
    external_cluster_ips: bool = False
    """Serve ClusterIPs also to clients outside the cluster. Only nodes with this setting advertise
    ClusterIPs by BGP. With DSR, it must be equal on all nodes.
    """

    def __post_init__(self) -> None:
        check_range(
            "balancer.error_copies", self.error_copies, MIN_COPY_RATE, MAX_COPY_RATE, "copies per second", or_zero=True
        )
        for cidr in self.entry_networks:
            check_address("balancer.entry_networks", cidr, IPv4Network)
