"""Calls of the ipam service: nodes register, get blocks of pod addresses, and show that they live.

A node, its blocks and its endpoints stay until the node leaves, somebody removes it, or it is
declared dead. Its heartbeats only tell whether it is ``stale`` (:class:`~.tables.Staleness`).
"""

from typing import Final

from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.messages import Message, NodeMessage
from cilia.contracts.tables import Node, Pool


class RegisterNode(NodeMessage, frozen=True):
    """``ipam.register``: enter the cluster, or come back. Idempotent.

    Incarnation and blocks of a node that is registered stay, unless others are ``assigned``.
    """

    name: NodeName
    ipv4: str
    ipv6: str = ""
    labels: tuple[str, ...] = ()
    pool: str = "default"
    """Pool of its pods' IPv4 addresses; empty: they have none."""
    pool6: str = ""
    """Pool of its pods' IPv6 addresses; empty: they have none."""
    incarnation: Incarnation = Incarnation(0)
    """Incarnation that it had, if it knows; shows that it is the same node, though its address
    changed.
    """
    blocks: tuple[str, ...] = ()
    """Blocks that its pods have addresses of; it gets them again unless they are others' now."""
    assigned: tuple[str, ...] = ()
    """Blocks that Kubernetes gave it, one of each of its pools: it gets these and loses all others.
    None: ipam chooses.
    """
    in_kubernetes: str = ""
    """Name of its Node; empty: it is no node of Kubernetes."""
    routing: str = ""
    """Way to its pods, as :attr:`~.tables.Node.routing` has it."""

    @property
    def signer(self) -> NodeName:
        """The node itself."""
        return self.name


class Registered(Message, frozen=True):
    """Answer to ``ipam.register``."""

    incarnation: Incarnation
    """Another one than before: the node had been removed, and all that it had published with it."""
    stale_seconds: float
    """Time without a heartbeat after which the node is stale; several fit into it."""
    node: Node
    """The node's row; blocks that are missing in it are others' now, or free."""
    revision: Revision
    """Revision of etcd at which this was so."""


class Heartbeat(NodeMessage, frozen=True):
    """``ipam.heartbeat``: show that the node's agent lives; to the elected replica, which writes
    nothing for it.

    Answered by not_found once the node has been removed: register again.
    """

    node: NodeName
    incarnation: Incarnation


class GrowBlocks(NodeMessage, frozen=True):
    """``ipam.grow``: grant the node one more block; exhausted if the pool is used up."""

    node: NodeName
    incarnation: Incarnation
    pool: str = "default"
    blocks: tuple[str, ...] | None = None
    """Blocks that the node knows it has; another one that it has is the answer, since that to its
    grant was lost. None: nothing is said.
    """
    address: str = ""
    """Address that the block must have; conflict if that is another node's. ``pool`` is ignored."""


class Granted(Message, frozen=True):
    """Answer to ``ipam.grow``."""

    cidr: str
    revision: Revision


MOST_NODE_ADDRESSES: Final = 64
"""Addresses of a node that others are told; who has more has them for services, not as a host."""


class TellAddresses(NodeMessage, frozen=True):
    """``ipam.addresses``: say by which addresses other nodes may meet the node. Idempotent."""

    node: NodeName
    incarnation: Incarnation
    addresses: tuple[str, ...]
    """All of them, MOST_NODE_ADDRESSES at most, in place of those before."""


class ShrinkBlocks(NodeMessage, frozen=True):
    """``ipam.shrink``: give a block back; conflict if a pod's row has an address of it."""

    node: NodeName
    cidr: str


class UnregisterNode(NodeMessage, frozen=True):
    """``ipam.unregister``: remove a node with its blocks and endpoints. Idempotent."""

    node: NodeName
    incarnation: Incarnation = Incarnation(0)
    """Incarnation that leaves, so that a late request harms no successor; 0: whichever there is."""
    only_stale: bool = False
    """Refuse (conflict) unless its agent has been silent for so long that the node is stale."""


class DrainNode(NodeMessage, frozen=True):
    """``ipam.drain``: have a node take no new pods, or take them again. Idempotent."""

    node: NodeName
    draining: bool = True


class PoolUsage(Message, frozen=True):
    """Use of a pool's blocks."""

    name: str
    pool: Pool
    blocks: int
    """Blocks that nodes can have."""
    granted: int
    full_in_seconds: float = 0.0
    """Time until all are granted, at the pace of the last day; 0: none was granted in it."""


class PoolUsages(Message, frozen=True):
    """Answer to ``ipam.usage``: all pools, by name."""

    pools: tuple[PoolUsage, ...]
