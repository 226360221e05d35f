"""Creates the address pool for the subnet of a Docker network. No I/O.

The pool has one block, and is written in the transaction that grants that block. It is retired from
the start (:mod:`~.pool_objects`), so only pods that request one of its addresses use it, and it is
deleted when the node returns the block or is removed.
"""

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from cilia.contracts.pod_pools import SUBNET_PREFIX
from cilia.contracts.tables import Node, Pool, PoolBinding
from cilia.model.allocation.pod_pools import PoolConflict
from services.ipam.cache import IpamCache
from services.ipam.errors import BadField
from services.ipam.pool_objects import address_space
from services.ipam.pools import AddressPool

MAX_SUBNETS: Final = 64
"""Maximum number of subnets of one node."""


def subnet_pool(cache: IpamCache, node: Node, cidr: str, allowed: Sequence[str]) -> AddressPool:
    """Return the pool that gives a subnet to a node.

    Args:
        allowed: The setting ``docker_subnets``.

    Raises:
        BadField: The subnet is invalid, is not allowed, or overlaps addresses that are in use.
    """
    name = SUBNET_PREFIX + cidr.replace(".", "-").replace("/", "-")
    try:
        network = IPv4Network(cidr)
        if str(network) != cidr:
            raise BadField("subnet", cidr, f"must be in canonical form; write it as {network}")
        pool = AddressPool.from_row(name, Pool(cidr, network.prefixlen, binding=PoolBinding(name, is_retired=True)))
        address_space(cache).check_vacant(name, pool.row, "subnet")
    except ValueError as error:
        raise BadField("subnet", cidr, str(error)) from error
    except PoolConflict as conflict:
        raise BadField("subnet", cidr, f"{conflict.reason}; choose another subnet") from conflict
    if not any(network.subnet_of(IPv4Network(each)) for each in allowed):
        raise BadField("subnet", cidr, f"is outside ipam's setting docker_subnets ({', '.join(allowed) or 'empty'})")
    others = (cache.pool_of(each) or "" for each in node.pod_cidrs if each != cidr)
    if sum(each.startswith(SUBNET_PREFIX) for each in others) >= MAX_SUBNETS:
        raise BadField("subnet", cidr, f"node {node.name} already has {MAX_SUBNETS} subnets")
    return pool
