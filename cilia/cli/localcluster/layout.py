"""Computes the namespace names, IP addresses and file paths of a local cluster. No I/O."""

from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.discovery import STATE_FILE, credentials_directory, state_directory
from cilia.contracts.ids import NodeName
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import DIRECTORY

PINS: Final = Path("/sys/fs/bpf/cilia")
HUB_ADDRESS: Final = IPv4Address("172.31.0.1")
UNDERLAY_PREFIX: Final = 16
FIRST_NODE: Final = 10
MAX_NODES: Final = 200
MAX_REPLICAS: Final = 5
HUB_IPV6: Final = IPv6Address("fd00:31::1")
UNDERLAY_IPV6_PREFIX: Final = 64
INDEXES: Final = range(10)
"""Indexes of the clusters that share an underlay. The addresses above belong to index 0."""


class Families(StrEnum):
    """The IP versions of the pods' addresses. Nodes always have both versions."""

    DUAL = "dual"
    IPV4 = "ipv4"
    IPV6 = "ipv6"

    @property
    def pools(self) -> dict[str, str]:
        """The agent settings that select the address pools for these IP versions."""
        return {
            "pool": "" if self is Families.IPV6 else "default",
            "pool6": "" if self is Families.IPV4 else "default6",
        }


class BadNodeCount(Failure):
    """A local cluster has 1 to 200 nodes."""

    exit_code = 2

    def __init__(self, nodes: int) -> None:
        super().__init__(f"cannot start {nodes} nodes: a local cluster must have 1 to {MAX_NODES} nodes")


class BadReplicaCount(Failure):
    """The number of replicas per component is out of range."""

    exit_code = 2

    def __init__(self, replicas: int) -> None:
        super().__init__(f"cannot start {replicas} replicas: each component must have 1 to {MAX_REPLICAS} replicas")


@dataclass(frozen=True, slots=True)
class Layout:
    """The names, addresses and paths of one cluster."""

    name: str
    seat: int = 0
    """Index of the cluster on its underlay, which determines its addresses and pools."""

    def __post_init__(self) -> None:
        state_directory(self.name)  # validates the name

    @property
    def directory(self) -> Path:
        """Directory for state files, sockets, logs and etcd's data."""
        return state_directory(self.name)

    @property
    def state_file(self) -> Path:
        """State file (:mod:`cilia.cli.localcluster.state`)."""
        return self.directory / STATE_FILE

    @property
    def nats_config(self) -> Path:
        """Configuration file of nats-server, for the options that have no flag."""
        return self.directory / "nats.conf"

    @property
    def credentials(self) -> Path:
        """The ``cilia pki`` directory of the cluster, if it uses TLS."""
        return credentials_directory(self.name)

    @property
    def namespace_prefix(self) -> str:
        """Prefix of the names of all network namespaces of the cluster."""
        return f"cilia-{self.name}."

    @property
    def hub(self) -> str:
        """Network namespace of etcd, NATS and the control plane."""
        return self.namespace_prefix + "hub"

    @property
    def external_host(self) -> str:
        """Network namespace of the external host (:mod:`cilia.cli.localcluster.external_host`)."""
        return self.namespace_prefix + "world"

    @property
    def pins(self) -> Path:
        """Directory of the pinned maps and links of each node."""
        return PINS / self.name

    @property
    def hub_addresses(self) -> tuple[IPv4Address, IPv6Address]:
        """Addresses of the hub on the underlay."""
        return HUB_ADDRESS + (self.seat << 8), HUB_IPV6 + (self.seat << 16)

    @property
    def hub_address(self) -> IPv4Address:
        """Address on which etcd, NATS and the control plane listen."""
        return self.hub_addresses[0]

    @property
    def node_networks(self) -> tuple[str, str]:
        """The IPv4 and IPv6 ranges of the underlay that contain this cluster's hub and nodes."""
        ipv4, ipv6 = self.hub_addresses
        return f"{ipv4 - 1}/24", f"{ipv6 - 1}/112"

    @property
    def pools(self) -> tuple[str, str]:
        """The pod address pools, in the syntax of ipam's ``--pools``."""
        return f"default=10.{244 + self.seat}.0.0/16/26", f"default6=fd00:{244 + self.seat}::/48/64"

    @property
    def etcd(self) -> str:
        """``host:port`` of etcd."""
        return f"{self.hub_address}:2379"

    @property
    def nats(self) -> str:
        """URL of the bus."""
        return f"nats://{self.hub_address}:4222"

    def namespace(self, node: str) -> str:
        """Network namespace of a node."""
        return f"{self.namespace_prefix}{node}"

    def pod_namespace(self, namespace: str, name: str) -> str:
        """Network namespace of a pod."""
        return f"{self.namespace_prefix}pod.{namespace}.{name}"

    def log(self, process: str) -> Path:
        """Log of a process such as ``agent/node1``."""
        return self.directory / "logs" / f"{process.replace('/', '-')}.log"

    @property
    def hubble_api(self) -> str:
        """Address for ``hubble --server``. The extra dot avoids a clash with a node's socket."""
        return f"unix://{self.directory}/hubble.api.sock"

    def agent_socket(self, node: str) -> Path:
        """Socket of an agent's API."""
        return self.directory / f"{node}.sock"

    def node_state(self, node: str) -> Path:
        """State directory of a node's agent."""
        return self.directory / "state" / node


def netns_path(namespace: str) -> Path:
    """Return the path of a named network namespace."""
    return DIRECTORY / namespace


def node_names(count: int) -> tuple[NodeName, ...]:
    """Return ``node1``, ``node2``, ...

    Raises:
        BadNodeCount: The number is out of range.
    """
    if not 1 <= count <= MAX_NODES:
        raise BadNodeCount(count)
    return tuple(NodeName(f"node{number}") for number in range(1, count + 1))


def check_replicas(replicas: int) -> None:
    """Raise BadReplicaCount unless the number is between 1 and MAX_REPLICAS."""
    if not 1 <= replicas <= MAX_REPLICAS:
        raise BadReplicaCount(replicas)


def node_addresses(index: int, seat: int = 0) -> tuple[IPv4Address, IPv6Address]:
    """Return the underlay's addresses of the node at ``index`` (from 0)."""
    return HUB_ADDRESS + (seat << 8) + FIRST_NODE + index, HUB_IPV6 + (seat << 16) + FIRST_NODE + index
