"""Errors with which the ipam component rejects a request.

::

    Refused                 (cilia.runtime.errors)
    +-- PoolExhausted       no free block
    +-- BlockQuotaExceeded      the node has reached its quota of the pool
    +-- NoSuchPool
    +-- WrongFamily         the pool has the wrong address family
    +-- NodeConflict        the name belongs to another machine
    +-- NoSuchNode
    +-- NodeStillAlive           the node to be removed still sends heartbeats
    +-- BlockNotOwned        the node returns a block that it does not own
    +-- BlockInUse          the node returns a block that a pod still uses
    +-- BlockTaken          the block that Kubernetes assigned still belongs to another node
    +-- AddressNotFree      the address is not allocatable, or is in another node's block
    +-- BadField            a field of the request is invalid
"""

from collections.abc import Iterable

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import Refused


class PoolExhausted(Refused):
    """Every block of a pool is granted."""

    def __init__(self, *, pool: str, networks: Iterable[object], block_prefix: int, blocks: int) -> None:
        inside = ", ".join(map(str, networks))
        text = (
            f"pool {pool!r} is exhausted: all {blocks} blocks of /{block_prefix} in {inside} are allocated; "
            "add a network to the pool"
        )
        super().__init__(Problem(ProblemCode.EXHAUSTED, text, field="pool", value=pool))


class BlockQuotaExceeded(Refused):
    """A node has reached the per-node limit of blocks from a pool."""

    def __init__(self, *, node: NodeName, pool: str, share: int) -> None:
        text = f"node {node!r} has {share} blocks of pool {pool!r}, which is the limit per node"
        super().__init__(Problem(ProblemCode.EXHAUSTED, text, field="pool", value=pool))


class NoSuchPool(Refused):
    """A pool is not configured."""

    def __init__(self, pool: str, known: tuple[str, ...], field: str = "pool") -> None:
        text = f"there is no pool {pool!r}; configured pools: {', '.join(known) or 'none'}"
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field=field, value=pool))


class WrongFamily(Refused):
    """A node requested addresses from a pool of the other IP family."""

    def __init__(self, field: str, pool: str, version: int) -> None:
        super().__init__(
            Problem(ProblemCode.INVALID, f"pool {pool!r} is not an IPv{version} pool", field=field, value=pool)
        )


class NodeConflict(Refused):
    """Two machines claim one name."""

    def __init__(self, name: NodeName, *, held_by: str, claimed_by: str) -> None:
        text = (
            f"node {name!r} is registered with underlay address {held_by}, and {claimed_by} claims the name too; "
            f"rename one of them, or remove the old one: cilia node delete {name}"
        )
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="ipv4", value=claimed_by))


class PodsNotHeld(Refused):
    """A deleted node wants to rejoin while its pods may talk to other nodes."""

    def __init__(self, node: NodeName) -> None:
        text = f"node {node!r} was deleted; it must hold back its pods' traffic before it registers again"
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field="has_unheld_pods", value="true"))


class NoSuchNode(Refused):
    """No node has the given name."""

    def __init__(self, node: NodeName) -> None:
        super().__init__(Problem(ProblemCode.NOT_FOUND, f"there is no node {node!r}", field="node", value=node))


class NodeStillAlive(Refused):
    """A node that is to be removed is not stale."""

    def __init__(self, node: NodeName) -> None:
        text = f"node {node!r} is not stale: its agent still sends heartbeats and would register again"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="node", value=node))


class BlockNotOwned(Refused):
    """A node tried to release a block that it does not own."""

    def __init__(self, node: NodeName, cidr: str) -> None:
        super().__init__(
            Problem(ProblemCode.NOT_FOUND, f"node {node!r} does not own block {cidr}", field="cidr", value=cidr)
        )


class BlockInUse(Refused):
    """A node tried to release a block that a pod still uses."""

    def __init__(self, cidr: str, endpoint: Endpoint) -> None:
        text = f"block {cidr} is still in use by endpoint {endpoint.namespace}/{endpoint.name}"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="cidr", value=cidr))


class BlockTaken(Refused):
    """The podCIDR that Kubernetes assigned to a node still belongs to another node."""

    def __init__(self, cidr: str, holder: str) -> None:
        whose = f"node {holder!r}" if holder else "another node"
        text = f"podCIDR {cidr} is still allocated to {whose}, until that node is removed or gets another podCIDR"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="assigned", value=cidr))


class AddressNotFree(Refused):
    """The address that a pod requested cannot be allocated on its node."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(Problem(ProblemCode.CONFLICT, f"address {address}: {reason}", field="address", value=address))


class BadField(Refused):
    """A field of the request is invalid."""

    def __init__(self, field: str, value: str, reason: str) -> None:
        super().__init__(Problem(ProblemCode.INVALID, f"{field} {value!r}: {reason}", field=field, value=value))
