"""Settings of the ipam component: pod address pools, node timeouts and encryption."""

from ipaddress import IPv4Network
from typing import Literal

from cilia.contracts.encryption import DEFAULT_PORT
from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The ipam component registers nodes and grants them blocks of pod addresses."""

    pools: tuple[str, ...] = ()
    """Pools of pod addresses, each as ``name=network/length/block-length``. Nodes get blocks with
    the prefix length ``block-length``. Add networks to a pool with ``+``, as in
    ``default=10.0.0.0/16+10.9.0.0/16/24``. If empty, the cluster keeps the pools that it has, and a
    new cluster gets ``default=10.244.0.0/16/24``.
    """
    reserved: tuple[str, ...] = ()
    """Addresses or networks in the pools that a pod gets only if it requests such an address."""
    excluded: tuple[str, ...] = ()
    """Addresses or networks in the pools that are never given to a pod."""
    docker_subnets: tuple[str, ...] = ()
    """IPv4 networks within which Docker networks may have subnets. Any node can claim such a
    subnet, and then receives the pods' traffic to it. Leave out the ClusterIP range, and external
    networks that pods need.
    """
    stale_seconds: float = 30.0
    """Time without a heartbeat from its agent after which a node is marked stale. A stale node
    keeps its blocks and endpoints.
    """
    dead_seconds: float = 7200.0
    """Time without a heartbeat after which a node that other nodes cannot reach is removed, with
    its blocks and endpoints. A Kubernetes node stays as long as its Node. Time counts only while at
    least half of the nodes send heartbeats. It must exceed ``stale_seconds``, or be 0 for never.
    """
    encryption: Literal["keep", "off", "pods", "nodes"] = "keep"
    """Traffic to encrypt with WireGuard: ``pods`` for traffic between pods of different nodes,
    ``nodes`` for traffic between the nodes as well, or ``off``. With ``keep``, the cluster keeps
    its state, and ``cilia encrypt`` changes it.
    """
    wireguard_port: int = DEFAULT_PORT
    """First of the two consecutive UDP ports that WireGuard uses. A change takes effect when
    encryption is next enabled.
    """
    encryption_exempt_ports: tuple[int, ...] = (4222, 6222, 2379, 2380, 6443, 179)
    """TCP ports that node-to-node encryption leaves in clear text, so that a node can always
    publish a new key. The ports of ``nats.urls`` and ``etcd.endpoints`` are added. At most 16 ports
    are allowed in total.
    """

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("stale_seconds")
        for cidr in self.docker_subnets:
            try:
                IPv4Network(cidr)
            except ValueError as error:
                raise BadConfig("docker_subnets", cidr, reason=f"must be an IPv4 network: {error}") from error
        if not 0 < self.wireguard_port < 0xFFFF:
            raise BadConfig("wireguard_port", self.wireguard_port, reason="must be 1 to 65534")
        for port in self.encryption_exempt_ports:
            if not 0 < port <= 0xFFFF:
                raise BadConfig("encryption_exempt_ports", port, reason="must be 1 to 65535")
        if 0 < self.dead_seconds <= self.stale_seconds or self.dead_seconds < 0:
            raise BadConfig("dead_seconds", self.dead_seconds, reason="must be above stale_seconds, or 0 for never")
