"""Divides a pod network into equal-sized blocks, which are addressed by index. No I/O.

A large range is never enumerated, so an IPv6 /48 with /64 blocks costs no more than a small IPv4
network.
"""

from collections.abc import Set
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_address, ip_network

from cilia.runtime.net.spans import ip_to_int

Network = IPv4Network | IPv6Network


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
