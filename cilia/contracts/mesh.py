"""Mesh of clusters: what one exports, what it keeps of the others, and the tables of both.

Each cluster's service ``mesh`` writes an *export* into its own etcd, which is all that others may
read there. It follows the exports of the *remote* clusters, and stores the rows that it admits
below its own root, where identity, policy and loadbalancer find them beside their own
(:mod:`cilia.contracts.keys`). Nobody hands on what he has of a third.

In what is stored here a remote node is called ``<cluster>/<node>``, and a remote identity has the
label of its cluster. An export has neither: whose it is, the connection says.
"""

from enum import StrEnum
from typing import Final

from cilia.contracts.identities import Numbering
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message
from cilia.contracts.names import in_cluster
from cilia.contracts.services import DEFAULT_WEIGHT, BackendState
from cilia.contracts.tables import ONE_SHARD, Endpoint, Node, Row, Table

VERSION: Final = 1
"""Version of exports; it changes when former readers would misread them."""


class Membership(Message, frozen=True):
    """Claims of a cluster. Those that a connection was made with bound all of its rows."""

    name: str
    numbering: Numbering
    pod_networks: tuple[str, ...]
    """Networks of its pools; no other cluster's pods or nodes are in them."""
    node_networks: tuple[str, ...]
    """Networks of its nodes' addresses; clusters may share them."""
    routing: str
    """:attr:`~.tables.Node.routing` of its nodes; empty: it has none yet."""
    version: int = VERSION


class Pulse(Message, frozen=True):
    """Mark that an export is whole as of the revision that wrote the mark. It is written again and
    again while that is so, and tells that the exporter lives; it has no time, since clocks differ.
    """

    epoch: int
    """History of the exporter's etcd, plus one."""
    count: int
    """Number that grows with each."""
    writer: str = ""
    """Random name of the exporter's run; within one, no pulse is lost or written twice."""


class SharedBackend(Message, frozen=True, omit_defaults=True):
    """Backend of a global service, as its cluster shares it: all that it has at one address."""

    service: str
    """``namespace/name``."""
    address: str
    ports: tuple[tuple[str, int, int], ...]
    """Name and IP protocol of a port of the service, and the backend's port for it."""
    state: BackendState = BackendState.ACTIVE
    """State at home, with what the checks there found."""
    weight: int = DEFAULT_WEIGHT
    node: str = ""
    zone: str = ""
    pod: str = ""


class Remote(Message, frozen=True):
    """Connection to a remote cluster, as somebody made it."""

    membership: Membership
    endpoints: tuple[str, ...]
    """``host:port`` of the members of its etcd."""
    drain_seconds: float = 0.0
    """Silence after which its backends get new flows only if there are no others; 0: never."""
    forget_seconds: float = 0.0
    """Silence after which its pods' addresses and its backends are forgotten; 0: never. Networks,
    nodes and identities stay, so that its pods are unknown ones of it, and never the world.
    """
    leave_seconds: float = 0.0
    """Time after its disconnection for which it is still known, while flows end; 0: it stays."""


class Reach(StrEnum):
    """State of the following of a remote cluster."""

    CONNECTING = "connecting"
    """Its export has never been read whole."""
    READY = "ready"
    SILENT = "silent"
    """Its etcd can't be reached, or its exporter has no pulse; what was known is in force."""
    REFUSED = "refused"
    """Its claims have become others than it was connected with; what was known is in force."""


class Standing(Message, frozen=True):
    """State of a remote cluster; written when it changes, and now and then while a timer runs."""

    reach: Reach = Reach.CONNECTING
    reason: str = ""
    """One sentence: why it isn't ready, and what helps."""
    since_ns: int = 0
    """Unix time in ns, by our clock, since which it is so; of a silent one, of its last pulse."""
    is_draining: bool = False
    """It is leaving, or has been silent for ``drain_seconds``."""
    has_been_ready: bool = False
    silent_seconds: float = 0.0
    """Silence that was counted when this was written: the next leader counts on from there."""
    left_seconds: float = 0.0
    """Time since its disconnection, likewise."""


class Cluster(Row, frozen=True):
    """A cluster of the mesh, ours included once it has a remote. Writer: mesh. Key: its name."""

    name: str
    cluster_id: int
    cluster_id_bits: int
    pod_networks: tuple[str, ...] = ()
    is_local: bool = False
    scale: int = 0
    """Number of its nodes, rounded up to a power of two: every agent hears this row."""
    node_networks: tuple[str, ...] = ()
    """Networks of its nodes' addresses: an agent that meets a stranger there asks for its nodes."""

    @property
    def numbering(self) -> Numbering:
        """Its part of the identities."""
        return Numbering(self.cluster_id, self.cluster_id_bits)


def remote_node(cluster: str, node: str) -> NodeName:
    """Return our name of a remote cluster's node."""
    return NodeName(f"{cluster}/{node}")


def cluster_of(node: str) -> str:
    """Return the remote cluster that a node is of; empty: it is ours."""
    return node.rpartition("/")[0]


def endpoint_name(row: Endpoint) -> str:
    """Return ``namespace/name`` of a pod of ours, ``cluster/namespace/name`` of a remote one."""
    return in_cluster(cluster_of(row.node), f"{row.namespace}/{row.name}")


CLUSTERS: Final = Table[str, Cluster]("clusters", "mesh", str, Cluster, lambda _: ONE_SHARD)
REMOTE_NODES: Final = Table[NodeName, Node]("remote-nodes", "mesh", str, Node, cluster_of)  # type: ignore[arg-type]
"""Nodes of remote clusters, one shard per cluster: an agent hears those that it has a use for."""
