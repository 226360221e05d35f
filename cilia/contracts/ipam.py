"""API of the ipam component: node registration, blocks of pod addresses, and heartbeats.

A node, its blocks and its endpoints exist until the node leaves, is deleted, or is declared dead.
Heartbeats only determine whether the node is marked ``stale``, which means that its agent has gone
silent (:class:`~.tables.Staleness`).
"""

from typing import Final

from msgspec import Raw

from cilia.contracts.builds import Build
from cilia.contracts.calls import COMPONENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.encryption import Plan
from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.messages import Empty, Message, NodeMessage, Revised
from cilia.contracts.tables import Node, Pool


class RegisterNode(NodeMessage, frozen=True):
    """``ipam.register``: join or rejoin the cluster. Idempotent.

    A node that is already registered keeps its incarnation and blocks, unless ``assigned`` lists
    different blocks.
    """

    name: NodeName
    ipv4: str
    ipv6: str = ""
    labels: tuple[str, ...] = ()
    pool: str = "default"
    """Pool for the IPv4 addresses of the node's pods; empty if pods get no IPv4 address."""
    pool6: str = ""
    """Pool for the IPv6 addresses of the node's pods; empty if pods get no IPv6 address."""
    incarnation: Incarnation = Incarnation(0)
    """The node's previous incarnation, if known. It shows that this is the same node even if its
    address has changed.
    """
    blocks: tuple[str, ...] = ()
    """Blocks that the node's pods use. The node gets them back unless another node has them."""
    assigned: tuple[str, ...] = ()
    """Blocks that Kubernetes assigned to the node, one per pool. The node gets these and loses all
    others. If empty, ipam chooses the blocks.
    """
    in_kubernetes: str = ""
    """Name of the Kubernetes Node; empty if the node is not part of Kubernetes."""
    routing: str = ""
    """Routing mode, in the format of :attr:`~.tables.Node.routing`."""
    has_envoy: bool = False
    """The agent enforces HTTP and TLS rules, and has found the Envoy program."""
    encryption: Plan | None = None
    """The plan that the node follows. ipam recovers it if etcd has an older and weaker one."""
    has_unheld_pods: bool = False
    """Pods run on the node, and may talk to other nodes. ipam refuses such a node if it was
    deleted, because the other nodes would accept its pods before they know their labels.
    """
    has_host_firewall: bool = False
    has_egress_gateway: bool = False
    runs_cilium: bool = False
    """The kubernetes component registers a node that has not moved from Cilium yet."""
    cilium_routers: tuple[str, ...] = ()
    keeps_pod_addresses: bool = False

    @property
    def signer(self) -> NodeName:
        """The node itself."""
        return self.name


class Registered(Message, frozen=True):
    """Response to ``ipam.register``."""

    incarnation: Incarnation
    """ID of this registration. If it differs from the previous one, the node was removed in the
    meantime, together with everything that it had published.
    """
    stale_seconds: float
    """Time without a heartbeat after which the node is stale. It spans several heartbeats."""
    node: Node
    """The node's row. A block that is missing from it is free or belongs to another node."""
    revision: Revision
    """The etcd revision at which this response was true."""
    encryption: Plan | None = None
    """The cluster's encryption plan, read after the node's row was written."""
    is_recovering: bool = False
    """etcd has lost data, so a row without keys does not mean that the node was removed."""


class Heartbeat(NodeMessage, frozen=True):
    """``ipam.heartbeat``: report that the node's agent is alive.

    The leader handles it and writes nothing to etcd. Fails with ``not_found`` if the node has been
    removed; the agent must then register again.
    """

    node: NodeName
    incarnation: Incarnation
    build: Build = Build()
    summaries: dict[str, Raw] = {}
    """Call -> short form of the agent's response (:mod:`.summaries`); empty in a small cluster."""


class GrowBlocks(NodeMessage, frozen=True):
    """``ipam.grow``: grant the node another block. Fails with ``exhausted`` if the pool is full."""

    node: NodeName
    incarnation: Incarnation
    pool: str = "default"
    blocks: tuple[str, ...] | None = None
    """Blocks that the node knows it has; None if not reported. If the node owns a block that is not
    listed, the response to that grant was lost, and ipam returns that block again.
    """
    address: str = ""
    """Address that the block must contain; ``pool`` is then ignored. Fails with ``conflict`` if
    another node has that block.
    """


class ClaimSubnet(NodeMessage, frozen=True):
    """``ipam.subnet``: grant the node a Docker network's IPv4 subnet as one block. Idempotent."""

    node: NodeName
    incarnation: Incarnation
    cidr: str


class Granted(Message, frozen=True):
    """Response to ``ipam.grow``."""

    cidr: str
    revision: Revision


MAX_NODE_ADDRESSES: Final = 64
"""Maximum number of host addresses that a node publishes. A node usually has more only if Service
addresses are assigned to its devices.
"""


class TellAddresses(NodeMessage, frozen=True):
    """``ipam.addresses``: publish a node's host addresses to the other nodes. Idempotent."""

    node: NodeName
    incarnation: Incarnation
    addresses: tuple[str, ...]
    """The complete list, at most MAX_NODE_ADDRESSES. It replaces the previous list."""


class ShrinkBlocks(NodeMessage, frozen=True):
    """``ipam.shrink``: release a block. Fails with ``conflict`` if an endpoint row uses it."""

    node: NodeName
    cidr: str


class UnregisterNode(NodeMessage, frozen=True):
    """``ipam.unregister``: remove a node with its blocks and endpoints. Idempotent."""

    node: NodeName
    incarnation: Incarnation = Incarnation(0)
    """Incarnation to remove, so that a late request cannot remove a newer one; 0 means any."""
    only_stale: bool = False
    """Fail with ``conflict`` unless the node is stale."""


class DrainNode(NodeMessage, frozen=True):
    """``ipam.drain``: stop or resume accepting new pods on a node. Idempotent."""

    node: NodeName
    draining: bool = True


class CordonNode(Message, frozen=True):
    """``ipam.cordon``: record whether a node's Kubernetes Node is unschedulable. Idempotent."""

    node: NodeName
    is_cordoned: bool = True


class LabelNode(Message, frozen=True):
    """``ipam.label``: store all labels of a node's Kubernetes Node. Idempotent.

    The subject does not end with the node's name, so that no agent may send this request.
    """

    node: NodeName
    labels: dict[str, str] | None
    """The complete set. None deletes the labels of a node that is no longer registered."""
    based_on: Revision = Revision(0)
    """Revision that wrote the stored labels; 0 if there are none. With any other value the request
    fails with ``conflict``, so that a late request cannot undo a newer one.
    """
    external_ips: tuple[str, ...] = ()
    """The Node's addresses of the type ``ExternalIP``, for node IPAM."""
    is_departing: bool = False
    """The Node is being deleted, so node IPAM must not use it."""


class PoolUsage(Message, frozen=True):
    """Usage of a pool's blocks."""

    name: str
    pool: Pool
    blocks: int
    """Total number of blocks that can be granted to nodes."""
    granted: int
    full_in_seconds: float = 0.0
    """Time until the pool is full at the last day's rate; 0 if no block was granted that day."""


class PoolUsages(Message, frozen=True):
    """Response to ``ipam.usage``: all pools, by name."""

    pools: tuple[PoolUsage, ...]


IPAM_REGISTER = Call("ipam", "register", RegisterNode, Registered, KUBERNETES)
IPAM_HEARTBEAT = Call("ipam", "heartbeat", Heartbeat, Empty)
IPAM_GROW = Call("ipam", "grow", GrowBlocks, Granted)
IPAM_SUBNET = Call("ipam", "subnet", ClaimSubnet, Granted)
IPAM_SHRINK = Call("ipam", "shrink", ShrinkBlocks, Revised)
IPAM_ADDRESSES = Call("ipam", "addresses", TellAddresses, Revised)
IPAM_UNREGISTER = Call("ipam", "unregister", UnregisterNode, Revised, KUBERNETES)
IPAM_DRAIN = Call("ipam", "drain", DrainNode, Revised)
IPAM_CORDON = Call("ipam", "cordon", CordonNode, Revised, KUBERNETES)
IPAM_LABEL = Call("ipam", "label", LabelNode, Revised, KUBERNETES)
IPAM_USAGE = Call("ipam", "usage", Empty, PoolUsages, COMPONENTS | OBSERVERS)
"""Get each pool's usage, and when it will be full."""
