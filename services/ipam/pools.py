"""Parses and validates pod address pools, and chooses free address blocks for nodes. No I/O."""

import zlib
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_address, ip_network
from itertools import combinations
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.names import is_label
from cilia.contracts.tables import Pool, PoolBinding
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.spans import ip_to_int
from services.ipam.errors import BadField, PoolExhausted

SMALLEST_BLOCK_BITS: Final = 2
"""A block has at least four addresses: the network address, the gateway, and some for pods."""
MAX_NODE_ADDRESSES: Final = 4096
"""Maximum number of addresses that one node gets from a pool. This is more than its pods need, but
keeps a compromised agent from taking the entire pool.
"""
MIN_BLOCK_QUOTA: Final = 16
"""Number of blocks that a node may always get from a pool, regardless of their size."""
Network = IPv4Network | IPv6Network


# Divides a pod network into equal-sized blocks, which are addressed by index.
#
# A large range is never enumerated, so an IPv6 /48 with /64 blocks costs no more than a small IPv4
# network.


@dataclass(frozen=True)
class BlockRange:
    """A network divided into blocks. Blocks inside ``kept`` are not allocated automatically."""

    network: Network
    block_prefix: int
    kept: tuple[str, ...] = ()

    @cached_property
    def _usable_ranges(self) -> tuple[range, ...]:
        """The ranges of block positions that are not entirely reserved or excluded."""
        first, runs, at = int(self.network.network_address), [], 0
        mine = (each for each in map(ip_network, self.kept) if is_subnet_of(each, self.network))
        for kept in collapse_addresses(mine):  # type: ignore[type-var]
            if kept.prefixlen <= self.block_prefix:
                start, end = ((int(edge) - first) >> self._host_bits for edge in (kept[0], kept[-1]))
                runs.append(range(at, start))
                at = end + 1
        return (*runs, range(at, 1 << (self.block_prefix - self.network.prefixlen)))

    @cached_property
    def _first_address(self) -> int:
        return ip_to_int(str(self.network.network_address))

    @cached_property
    def _host_bits(self) -> int:
        return self.network.max_prefixlen - self.block_prefix

    @cached_property
    def blocks(self) -> int:
        """The number of blocks that are available for automatic allocation."""
        return sum(run.stop - run.start for run in self._usable_ranges)

    def block(self, index: int) -> str:
        """Return the CIDR of block ``index`` (0 to ``blocks`` - 1)."""
        for run in self._usable_ranges:
            if index < run.stop - run.start:
                return self._block_at(run[index])
            index -= run.stop - run.start
        raise IndexError(index)

    def is_full(self, taken: Set[str]) -> bool:
        """Return True if all blocks are in ``taken``. The cost is bounded by the size of
        ``taken``.
        """
        return self.blocks <= len(taken) and self._all_blocks <= taken

    @cached_property
    def _all_blocks(self) -> Set[str]:
        return frozenset(map(self.block, range(self.blocks)))

    def is_allocatable(self, cidr: str) -> bool:
        """Return True if a block is eligible for automatic allocation."""
        address, _, length = cidr.partition("/")  # ip_network is too slow for all blocks of a pool
        if int(length) != self.block_prefix:
            return False
        position = (ip_to_int(address) - self._first_address) >> self._host_bits
        return any(position in run for run in self._usable_ranges)

    def block_of(self, address: str) -> str | None:
        """Return the block that contains an address, or None if it is outside this range."""
        if ip_address(address) not in self.network:
            return None
        return self._block_at((int(ip_address(address)) - int(self.network[0])) >> self._host_bits)

    def contains(self, cidr: str) -> bool:
        """Return True if ``cidr`` is one of this range's blocks."""
        block = ip_network(cidr)
        return block.prefixlen == self.block_prefix and is_subnet_of(block, self.network)

    def _block_at(self, position: int) -> str:
        address = int(self.network.network_address) + (position << self._host_bits)
        return str(type(self.network)((address, self.block_prefix)))


def is_subnet_of(network: Network, other: Network) -> bool:
    """Return True if ``network`` is a subnet of ``other``, or equal to it."""
    return network.version == other.version and network.subnet_of(other)  # type: ignore[arg-type]


@dataclass(frozen=True)
class AddressPool:
    """A named list of networks of one IP family, divided into blocks of length ``block_prefix``.

    Blocks come from a network only when the earlier networks are full. Moving on to the next needs
    no coordination, because all replicas and nodes know all the networks from the start.
    """

    name: str
    networks: tuple[Network, ...]
    block_prefix: int
    reserved: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    binding: PoolBinding | None = None

    @classmethod
    def from_row(cls, name: str, row: Pool) -> "AddressPool":
        """Build a pool from its row.

        Raises:
            ValueError: A network or the block length is invalid.
        """
        networks = tuple(map(ip_network, row.cidrs))
        for network in networks:
            if network.version != networks[0].version:
                raise ValueError(f"{networks[0]} and {network} are of different address families; use a pool for each")
            longest = network.max_prefixlen - SMALLEST_BLOCK_BITS
            if not network.prefixlen <= row.block_prefix <= longest:
                raise ValueError(f"the block size must be /{network.prefixlen} to /{longest}, got /{row.block_prefix}")
        return cls(name, networks, row.block_prefix, row.reserved, row.excluded, row.binding)

    @property
    def row(self) -> Pool:
        """The pool as the row of its table."""
        first, *further = map(str, self.networks)
        return Pool(first, self.block_prefix, self.reserved, self.excluded, tuple(further), self.binding)

    @property
    def version(self) -> int:
        """Family of its addresses: 4 or 6."""
        return self.networks[0].version

    @cached_property
    def ranges(self) -> tuple[BlockRange, ...]:
        """The pool's networks, in the order in which their blocks are allocated."""
        kept = (*self.reserved, *self.excluded)
        return tuple(BlockRange(network, self.block_prefix, kept) for network in self.networks)

    @property
    def blocks(self) -> int:
        """The number of blocks that are available for automatic allocation."""
        return sum(each.blocks for each in self.ranges)

    @property
    def block_quota(self) -> int:
        """The maximum number of blocks per node."""
        return max(MIN_BLOCK_QUOTA, MAX_NODE_ADDRESSES >> (self.networks[0].max_prefixlen - self.block_prefix))

    def is_allocatable(self, cidr: str) -> bool:
        """Return True if a block of this pool is eligible for automatic allocation."""
        return any(each.is_allocatable(cidr) for each in self.ranges)

    def block_of(self, address: str) -> str | None:
        """Return the block that contains an address, or None if it is outside this pool."""
        return next(filter(None, (each.block_of(address) for each in self.ranges)), None)

    def excludes(self, address: str) -> bool:
        """Return True if an address is excluded from allocation."""
        return any(ip_address(address) in ip_network(cidr) for cidr in self.excluded)

    def overlaps(self, cidr: str) -> bool:
        """Return True if a network overlaps this pool."""
        network = ip_network(cidr)
        return any(each.version == network.version and each.overlaps(network) for each in self.networks)

    def contains(self, cidr: str) -> bool:
        """Return True if ``cidr`` is one of this pool's blocks."""
        return any(each.contains(cidr) for each in self.ranges)

    def covers(self, other: "AddressPool") -> bool:
        """Return True if every block of ``other`` is also a block of this pool."""
        is_inside = all(any(is_subnet_of(each, own) for own in self.networks) for each in other.networks)
        return is_inside and self.block_prefix == other.block_prefix

    def __str__(self) -> str:
        """Format the pool in the syntax of the setting ``pools``."""
        return f"{self.name}={'+'.join(map(str, self.networks))}/{self.block_prefix}"


def choose_block(
    pool: AddressPool,
    node: NodeName,
    *,
    taken: Set[str],
    remembered: Set[str] = frozenset(),
) -> str:
    """Choose a free block for a node, preferably one that no removed node had.

    The search starts at a hash of the node's name, so that nodes that register concurrently rarely
    choose the same block.

    Args:
        taken: CIDRs of granted blocks.
        remembered: Blocks that removed nodes had, and get back if they return in time.

    Raises:
        PoolExhausted: Every block is granted.
    """
    start = zlib.crc32(node.encode())
    for avoided in (taken | remembered, taken):
        for each in pool.ranges:
            if each.is_full(avoided):
                continue
            for step in range(each.blocks):
                cidr = each.block((start + step) % each.blocks)
                if cidr not in avoided:
                    return cidr
    raise PoolExhausted(pool=pool.name, networks=pool.networks, block_prefix=pool.block_prefix, blocks=pool.blocks)


def check_assigned(cidrs: Sequence[str], pools: Sequence[AddressPool]) -> None:
    """Check that a node's Kubernetes podCIDRs are exactly one block from each of its pools.

    Raises:
        BadField: A podCIDR does not fit. The error explains how the pool must be configured.
    """
    blocks: dict[int, Network] = {block.version: block for block in map(ip_network, cidrs)}
    if len(cidrs) != len(pools) or blocks.keys() != {pool.version for pool in pools}:
        raise BadField(
            "podCIDRs", ",".join(cidrs), f"must be one block from each of the pools {', '.join(map(str, pools))}"
        )
    for pool in pools:
        block = blocks[pool.version]
        if str(block) not in cidrs:
            raise BadField("podCIDRs", ",".join(cidrs), f"is not in canonical form; write it as {block}")
        if not any(is_subnet_of(block, network) for network in pool.networks):
            reason = f"is outside the pod address pool {pool}; the pool's network must match Kubernetes' --cluster-cidr"
            raise BadField("podCIDR", str(block), reason)
        if block.prefixlen != pool.block_prefix:
            reason = f"the pod address pool {pool} has /{pool.block_prefix} blocks; that size must match --node-cidr-mask-size"
            raise BadField("podCIDR", str(block), reason)


def parse_pools(texts: Sequence[str], *, field: str = "pools") -> Mapping[str, AddressPool]:
    """Parse the configured pools, each in the form ``name=network/length/block-length``.

    Examples are ``default=10.244.0.0/16/26`` and, with several networks,
    ``default=10.244.0.0/16+10.60.0.0/16/26``.

    Raises:
        BadConfig: A pool is malformed, or two pools have the same name or overlap.
    """
    if not texts:
        raise BadConfig(field, "", reason="at least one pool is required")
    pools: dict[str, AddressPool] = {}
    for text in texts:
        pool = _parse_pool(text, field)
        if pool.name in pools:
            raise BadConfig(field, text, reason=f"pool {pool.name!r} is given twice")
        pools[pool.name] = pool
    refuse_overlaps(pools.values(), field=field)
    return pools


def with_reservations(
    pools: Mapping[str, AddressPool], *, reserved: Sequence[str], excluded: Sequence[str]
) -> Mapping[str, AddressPool]:
    """Return the pools with the given reserved and excluded networks (see :class:`Pool`).

    Raises:
        BadConfig: A network or address is malformed, or is outside all pools.
    """
    kept = {field: _by_pool(pools, field, texts) for field, texts in (("reserved", reserved), ("excluded", excluded))}
    return {
        name: replace(pool, reserved=tuple(kept["reserved"][name]), excluded=tuple(kept["excluded"][name]))
        for name, pool in pools.items()
    }


def _by_pool(pools: Mapping[str, AddressPool], field: str, texts: Sequence[str]) -> Mapping[str, Sequence[str]]:
    """Divide the networks of a setting among the pools that they lie in."""
    found: dict[str, list[str]] = {name: [] for name in pools}
    for text in texts:
        try:
            network = ip_network(text)
        except ValueError as error:
            raise BadConfig(field, text, reason=str(error)) from error
        name = next(
            (name for name, pool in pools.items() if any(is_subnet_of(network, each) for each in pool.networks)), None
        )
        if name is None:
            reason = f"is not in any of {', '.join(str(each) for pool in pools.values() for each in pool.networks)}"
            raise BadConfig(field, text, reason=reason)
        found[name].append(str(network))
    return found


def _parse_pool(text: str, field: str) -> AddressPool:
    name, equals, rest = text.partition("=")
    cidr, slash, length = rest.rpartition("/")
    try:
        if not (equals and slash and "/" in cidr):
            raise ValueError("expected name=network/length/block-length, such as default=10.244.0.0/16/26")
        if not is_label(name):
            raise ValueError(f"the name {name!r} must be lower case letters, digits and dashes")
        if not length.isdecimal():
            raise ValueError(f"the block length {length!r} is not a number")
        first, *further = cidr.split("+")
        return AddressPool.from_row(name, Pool(first, int(length), further=tuple(further)))
    except ValueError as error:
        raise BadConfig(field, text, reason=str(error)) from error


def refuse_overlaps(pools: Iterable[AddressPool], *, field: str = "pools") -> None:
    """Make sure that no address belongs to two pools, or to one twice.

    Raises:
        BadConfig: Two networks overlap; names both.
    """
    networks = ((pool.name, network) for pool in pools for network in pool.networks)
    for (name, one), (other_name, other) in combinations(networks, 2):
        if one.version == other.version and one.overlaps(other):
            value = f"{name}={one} and {other_name}={other}"
            raise BadConfig(field, value, reason="the pools overlap")
