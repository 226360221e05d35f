"""Allocates pod addresses, one per IP family, from the CIDRs (blocks) that the ipam component
granted to this node.

A freed address is reused last, and only after a delay in which all nodes learn that its pod is gone
(services/agent/core/ipcache/generations.py). If no other address is free, the node requests
another block. Recent release times are stored on disk (:mod:`~.releases`), so a restart does not
shorten the delay.

The node gives a block back only after the delay has passed for all its addresses
(:meth:`AddressPool.find_spare_block`). Another node can then use the block immediately.

The allocator is synchronous, does no I/O, and belongs to the loop that manages endpoints. It never
lists all addresses of a block, because IPv6 blocks are too large.
"""

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import islice, takewhile
from operator import itemgetter
from typing import Final, NamedTuple

from cilia.contracts.labels import POOLS
from cilia.contracts.pod_pools import SUBNET_PREFIX
from cilia.contracts.tables import Pool
from services.agent.base.errors import AddressTaken, BadField, PoolExhausted, UnknownBlock

LOW_WATER: Final = 8
"""Another block is requested when fewer free addresses than this are past the reuse delay."""
REUSE_DELAY_SECONDS: Final = 120.0
"""Delay before a released address is reused."""
MAX_IN_REUSE_DELAY: Final = 256
"""Maximum number of addresses in their reuse delay that the node replaces with new blocks.

Beyond this number, addresses are reused early.
"""
MAX_RELEASES: Final = 4 * MAX_IN_REUSE_DELAY
"""Number of the latest releases that are remembered across restarts."""
SPARE_SECONDS: Final = 600.0
"""How long a block must be unused before the node returns it."""
SPARE_ADDRESSES: Final = 4 * LOW_WATER
"""Free addresses that the node keeps when it gives back a block."""
NODE_POOL: Final = ""
"""Key of the node's default pool of a family, which serves pods that name no pool."""

Network = IPv4Network | IPv6Network


class Addresses(NamedTuple):
    """Addresses of one pod, as text; empty where it has none of that family."""

    ipv4: str = ""
    ipv6: str = ""


class AddressRequest(NamedTuple):
    """A pod's address requirements, by IP version. The node chooses anything that is not set."""

    pools: Mapping[int, str] = {}
    """Pools other than the node's own."""
    fixed: Mapping[int, str] = {}
    """Static addresses."""


ANY_ADDRESS: Final = AddressRequest()


class BlockPool:
    """The free and used addresses in the node's blocks of one pool.

    A block's first and last addresses (IPv4: network and broadcast, IPv6: anycast) are never
    allocated. Neither are the pods' gateway and the pool's reserved or excluded ranges.

    Args:
        used: The addresses of all endpoints. All pools share this set.
    """

    def __init__(self, clock: Callable[[], float], used: set[str]) -> None:
        self.blocks: Sequence[Network] = ()
        self._clock = clock
        self._used = used
        self._kept: Sequence[Network] = ()
        self._capacities: dict[Network, int] = {}
        """Block -> number of allocatable addresses."""
        self._idle_since: dict[Network, float] = {}
        """Block -> time at which it was granted, or one of its addresses was last released."""
        self.free = 0
        """Number of addresses that are left."""
        self._fresh: deque[tuple[Network, range]] = deque()
        """The part of each block that allocation has not reached. It may include claimed
        addresses.
        """
        self._returned: dict[str, float] = {}
        """Released addresses and their release times."""

    def set_blocks(self, blocks: Sequence[Network], kept: Sequence[Network], released: Mapping[str, float]) -> None:
        """Replace the blocks, and exclude the networks in ``kept`` from allocation.

        Args:
            released: Release times of the node's free addresses, which may be older than this pool.
        """
        self.blocks, self._kept = blocks, kept
        self._capacities = {block: _capacity(block, kept) for block in blocks}
        self._idle_since = {block: self._idle_since.get(block, self._clock()) for block in blocks}
        self._fresh = deque((block, range(1, block.num_addresses - 1)) for block in blocks)
        returned = sorted({**self._returned, **released}.items(), key=itemgetter(1))
        self._returned = {address: since for address, since in returned if self._is_allocatable(address)}
        self.free = sum(self._capacities.values()) - sum(map(self._is_allocatable, self._used))

    @property
    def reusable_count(self) -> int:
        """Number of free addresses, minus up to RESTING that are still in their reuse delay."""
        since = self._clock() - REUSE_DELAY_SECONDS
        latest = islice(reversed(self._returned.values()), MAX_IN_REUSE_DELAY)
        return self.free - sum(1 for _ in takewhile(since.__lt__, latest))

    def allocate(self) -> str | None:
        """Take the address that has been free for longest; None if none is left."""
        address = next(self._pop_free_addresses(), None)
        if address is not None:
            self._used.add(address)
            self.free -= 1
        return address

    def claim(self, address: str) -> None:
        """Mark an address as used."""
        self._returned.pop(address, None)
        self.free -= self._is_allocatable(address)

    def release(self, address: str) -> None:
        """Mark an address as free."""
        for block in self.blocks:
            if _contains(block, address):
                self._idle_since[block] = self._clock()
        if self._is_allocatable(address):
            self._returned[address] = self._clock()
            self.free += 1

    def find_spare_block(self, gateway: str, *, is_own: bool) -> Network | None:
        """Return a long-unused block, if enough free addresses remain without it.

        Args:
            gateway: The pods' gateway, whose block is never returned.
            is_own: Whether this is the node's default pool.
        """
        if all(_contains(block, gateway) for block in self.blocks):
            return None
        used = [ip_address(address) for address in self._used]
        needs_reserve = is_own or any(address in block for address in used for block in self.blocks)
        for block in reversed(self.blocks):
            is_idle = self._idle_since[block] <= self._clock() - SPARE_SECONDS
            leaves_reserve = not needs_reserve or self.reusable_count - self._capacities[block] >= SPARE_ADDRESSES
            if is_idle and leaves_reserve and not _contains(block, gateway) and not any(each in block for each in used):
                return block
        return None

    def _pop_free_addresses(self) -> Iterator[str]:
        """Yield free addresses in allocation order, removing each from the queue."""
        while self._fresh:
            block, indexes = self._fresh.popleft()
            if not indexes:
                continue
            address = block[indexes[0]]
            kept = next((each for each in self._kept if address in each), None)
            passed = 1 if kept is None else int(kept.broadcast_address) - int(address) + 1
            self._fresh.appendleft((block, range(indexes.start + passed, indexes.stop)))
            if kept is None and str(address) not in self._used and str(address) not in self._returned:
                yield str(address)
        for returned in list(self._returned):
            del self._returned[returned]
            yield returned

    def _is_allocatable(self, text: str) -> bool:
        """Return True if an address can be allocated automatically."""
        address = ip_address(text)
        block = next((block for block in self.blocks if address in block), None)
        is_edge = block is not None and address in (block[0], block[-1])
        return block is not None and not is_edge and not any(address in each for each in self._kept)


class AddressPool:
    """The node's pod addresses, in all pools and enabled address families.

    Args:
        released: Addresses that were freed before the agent started, with their times on ``clock``,
            oldest first.
        save: Stores the latest releases, in the form of ``released``; called after each release.
    """

    def __init__(
        self,
        versions: Iterable[int],
        clock: Callable[[], float] = time.monotonic,
        *,
        released: Mapping[str, float] | None = None,
        save: Callable[[Mapping[str, float]], None] = lambda _: None,
    ) -> None:
        self.versions = tuple(versions)
        self._clock = clock
        self._released = dict(released or {})
        """Latest releases, also outside the known blocks: restoration precedes registration."""
        self._save = save
        self._used: set[str] = set()
        self._blocks: list[Network] = []
        self.rows: Mapping[str, Pool] = {}
        self._own: frozenset[str] = frozenset()
        self._kept: list[Network] = []
        self._excluded: list[Network] = []
        self._pools: dict[tuple[int, str], BlockPool] = {}
        self._assign_blocks_to_pools()

    @property
    def blocks(self) -> tuple[str, ...]:
        """The blocks, IPv4's first, in the order in which they were granted."""
        return tuple(str(block) for version in (4, 6) for block in self._blocks if block.version == version)

    @property
    def gateways(self) -> Addresses:
        """The pods' default gateways: the first usable address of each family's first block."""
        first = (next((block for block in self._blocks if block.version == version), None) for version in (4, 6))
        return Addresses(*("" if block is None else str(block[1]) for block in first))

    @property
    def used(self) -> int:
        """Number of addresses that endpoints hold."""
        return len(self._used)

    def free(self, version: int) -> int:
        """Return how many addresses of IPv4 or IPv6 are left in the node's own pool."""
        return self._pools[version, NODE_POOL].free

    def missing_families(self, wish: AddressRequest = ANY_ADDRESS) -> tuple[int, ...]:
        """Return the IP versions for which the node's blocks cannot satisfy a pod's request."""
        return tuple(version for version in self.versions if not self._can_satisfy(version, wish))

    @property
    def low_families(self) -> tuple[int, ...]:
        """Families that need another block soon."""
        return tuple(version for version in self.versions if self._pools[version, NODE_POOL].reusable_count < LOW_WATER)

    def set_pools(self, rows: Mapping[str, Pool], own: Iterable[str]) -> None:
        """Update the cluster's pools, including their reserved and excluded ranges.

        Args:
            own: Names of the node's default pools.
        """
        self.rows, self._own = rows, frozenset(own)
        self._excluded = [ip_network(cidr) for row in rows.values() for cidr in row.excluded]
        self._kept = [*self._excluded, *(ip_network(cidr) for row in rows.values() for cidr in row.reserved)]
        self._assign_blocks_to_pools()

    def knows(self, cidr: str) -> bool:
        """Return True if a block belongs to a known pool, or if no pools are known yet."""
        return not self.rows or self._pool_name_of(ip_network(cidr)) is not None

    def add_block(self, cidr: str) -> None:
        """Add a granted block; one that is known already changes nothing."""
        self.set_blocks((*self.blocks, cidr))

    def drop_block(self, cidr: str) -> None:
        """Stop allocating from a block."""
        self.set_blocks(block for block in self.blocks if block != cidr)

    def set_blocks(self, cidrs: Iterable[str]) -> None:
        """Replace the node's blocks. Addresses outside them stay marked as used, and count as
        lost.
        """
        blocks = list(dict.fromkeys(map(ip_network, cidrs)))
        if blocks != self._blocks:
            self._blocks = blocks
            self._assign_blocks_to_pools()

    def find_spare_block(self) -> str | None:
        """Return a block that the node does not need (:meth:`BlockPool.find_spare_block`)."""
        gateways = dict(zip((4, 6), self.gateways, strict=True))
        found = (
            pool.find_spare_block(gateways[version], is_own=name == NODE_POOL)
            for (version, name), pool in self._pools.items()
        )
        return next((str(block) for block in found if block is not None), None)

    def subnets(self) -> dict[str, bool]:
        """Return the blocks that are subnets of Docker networks, and whether each is in use."""
        found = (block for block in self._blocks if self._pool_of(block).startswith(SUBNET_PREFIX))
        return {str(block): any(_contains(block, each) for each in (*self._used, *self.gateways)) for block in found}

    def is_lost(self, addresses: Addresses) -> bool:
        """Return True if one of a pod's addresses is outside the node's blocks, or is the
        gateway.
        """
        return any(not self._is_local_pod_address(address) for address in addresses if address)

    def allocate(self, wish: AddressRequest = ANY_ADDRESS) -> Addresses:
        """Allocate one address of each enabled family. On failure, nothing is allocated.

        Raises:
            PoolExhausted: A family has no free address.
            AddressTaken: A requested static address is not available.
        """
        self.check(wish)
        if self.missing_families(wish):
            raise PoolExhausted(self.blocks, self.used)
        taken = {}
        for version in self.versions:
            fixed = wish.fixed.get(version)
            if fixed:
                self._claim(fixed)
            taken[version] = fixed or self._pool(version, wish).allocate() or ""
            self._released.pop(taken[version], None)
        return Addresses(taken.get(4, ""), taken.get(6, ""))

    def claim(self, addresses: Addresses) -> None:
        """Mark the addresses of a restored endpoint as used.

        Raises:
            UnknownBlock: An address is outside the node's blocks. It stays marked, because its
                block may still be granted.
        """
        for address in filter(None, addresses):
            self._claim(address)
        for address in filter(None, addresses):
            if not self._is_local_pod_address(address):
                raise UnknownBlock(address, self.blocks)

    def release(self, addresses: Addresses) -> None:
        """Release addresses. Unused ones are ignored, and those outside the blocks are not
        reused.
        """
        freed = [address for address in addresses if address in self._used]
        for address in freed:
            self._used.remove(address)
            self._released[address] = self._clock()
            for pool in self._pools.values():
                pool.release(address)
        while len(self._released) > MAX_RELEASES:
            del self._released[next(iter(self._released))]
        if freed:
            self._save(self._released)

    def recently_released(self) -> list[str]:
        """Return the addresses freed so recently that the node cannot have returned their block."""
        since = self._clock() - SPARE_SECONDS
        return [address for address, at in self._released.items() if at > since]

    def _claim(self, address: str) -> None:
        if address not in self._used:
            self._used.add(address)
            self._released.pop(address, None)
            for pool in self._pools.values():
                pool.claim(address)

    def check(self, wish: AddressRequest) -> None:
        """Validate a pod's pools and static addresses. The node need not own their blocks yet.

        Raises:
            AddressTaken: A static address is not available.
            BadField: There is no such pool.
        """
        for version, name in wish.pools.items():
            pools = [pool for pool, row in self.rows.items() if ip_network(row.cidr).version == version]
            if name not in pools:
                reason = f"no such IPv{version} pool; known pools: {', '.join(pools) or 'none'}"
                raise BadField("labels", f"{POOLS[version]}={name}", reason)
        for version, address in wish.fixed.items():
            if version not in self.versions:
                raise AddressTaken(address, f"pods of this node have no IPv{version} addresses")
            self._check_fixed(address)

    def _check_fixed(self, address: str) -> None:
        block = next((block for block in self._blocks if _contains(block, address)), None)
        if address in self._used:
            raise AddressTaken(address, "already in use by another pod on this node")
        if address in self.gateways:
            raise AddressTaken(address, "reserved as the gateway of this node's pods")
        if block is not None and ip_address(address) in (block[0], block[-1]):
            raise AddressTaken(address, f"reserved as the first or last address of block {block}")
        if any(_contains(each, address) for each in self._excluded):
            raise AddressTaken(address, "the address pool excludes it")

    def _can_satisfy(self, version: int, wish: AddressRequest) -> bool:
        fixed = wish.fixed.get(version)
        return self._is_local_pod_address(fixed) if fixed else self._pool(version, wish).free > 0

    def _pool(self, version: int, wish: AddressRequest) -> BlockPool:
        name = wish.pools.get(version, NODE_POOL)
        key = version, NODE_POOL if name in self._own else name
        return self._pools.setdefault(key, BlockPool(self._clock, self._used))

    def _is_local_pod_address(self, address: str) -> bool:
        return address not in self.gateways and any(_contains(block, address) for block in self._blocks)

    def _assign_blocks_to_pools(self) -> None:
        """Divide the blocks among their pools, after a change of either."""
        kept = [*self._kept, *(ip_network(gateway) for gateway in self.gateways if gateway)]
        blocks: dict[tuple[int, str], list[Network]] = defaultdict(list)
        for block in self._blocks:
            blocks[block.version, self._pool_of(block)].append(block)
        for key in {(4, NODE_POOL), (6, NODE_POOL), *self._pools, *blocks}:
            pool = self._pools.setdefault(key, BlockPool(self._clock, self._used))
            pool.set_blocks(blocks[key], [each for each in kept if each.version == key[0]], self._released)

    def _pool_of(self, block: Network) -> str:
        name = self._pool_name_of(block) or NODE_POOL
        return NODE_POOL if name in self._own else name

    def _pool_name_of(self, block: Network) -> str | None:
        return next(
            (name for name, row in self.rows.items() for cidr in row.cidrs if block[0] in ip_network(cidr)), None
        )


def _capacity(block: Network, kept: Iterable[Network]) -> int:
    """Return how many addresses of a block can be allocated automatically."""
    first, last = int(block[1]), int(block[-2])
    free, at = 0, first
    for each in sorted(kept, key=lambda each: int(each[0])):
        free += max(0, min(int(each[0]), last + 1) - at)
        at = max(at, int(each[-1]) + 1)
    return free + max(0, last + 1 - at)


def _contains(block: Network, address: str) -> bool:
    return bool(address) and ip_address(address) in block
