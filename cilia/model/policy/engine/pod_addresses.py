"""Checks quickly whether a policy's ``ipBlock`` contains all pod addresses of an identity.

The addresses are kept sorted. Only the lowest address, the highest address and the block's
``except`` ranges then need checking, for any number of pods.
"""

from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, MutableSequence, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final

from cilia.model.policy.engine.rules import AddressList, Block, Prefix

NO_ADDRESSES: Final[Collection[str]] = ()


class PodAddresses(Collection[Prefix]):
    """A set of IPv4 and IPv6 addresses, which iterates as /32 and /128 prefixes."""

    def __init__(self, addresses: Iterable[str] = ()) -> None:
        self._ipv4 = array("I")
        self._ipv6: list[int] = []
        self.exchange(addresses, NO_ADDRESSES)

    def exchange(self, added: Iterable[str], removed: Iterable[str]) -> None:
        """Remove and then add addresses. Missing and duplicate addresses are ignored."""
        for text in removed:
            held, address = self._find(text)
            place = bisect_left(held, address)
            if place < len(held) and held[place] == address:
                del held[place]
        for text in added:
            held, address = self._find(text)
            place = bisect_left(held, address)
            if place == len(held) or held[place] != address:
                held.insert(place, address)

    def _find(self, text: str) -> tuple[MutableSequence[int], int]:
        return self._ipv6 if ":" in text else self._ipv4, parse_address(text)

    def are_within(self, block: Block) -> bool:
        """Return True if there are addresses of a block's family, and the block contains them
        all.
        """
        held = self._of_family(block.cidr)
        first, last = _prefix_span(block.cidr)
        if not held or held[0] < first or held[-1] > last:
            return False
        return not any(self.overlaps(hole) for hole in block.excepts if hole.version == block.cidr.version)

    def count_among(self, version: int, listed: frozenset[int]) -> tuple[int, int]:
        """Return how many addresses of a family are listed, and how many there are."""
        held = self._ipv4 if version == 4 else self._ipv6
        return len(listed.intersection(held)), len(held)

    def overlaps(self, prefix: Prefix) -> bool:
        """Return True if a prefix contains any of the addresses."""
        held, (first, last) = self._of_family(prefix), _prefix_span(prefix)
        place = bisect_left(held, first)
        return place < len(held) and held[place] <= last

    def _of_family(self, prefix: Prefix) -> Sequence[int]:
        return self._ipv4 if prefix.version == 4 else self._ipv6

    @property
    def outermost(self) -> tuple[int, ...]:
        """The lowest and highest address of each family, which decide blocks without exceptions."""
        return tuple(address for held in (self._ipv4, self._ipv6) for address in (*held[:1], *held[-1:]))

    def __contains__(self, prefix: object) -> bool:
        return any(each == prefix for each in self)

    def __iter__(self) -> Iterator[Prefix]:
        yield from map(IPv4Network, self._ipv4)
        yield from map(IPv6Network, self._ipv6)

    def __len__(self) -> int:
        return len(self._ipv4) + len(self._ipv6)


def parse_address(text: str) -> int:
    """Return an address as a number; for IPv4, several times faster than ``ip_address``."""
    if ":" not in text and len(octets := text.split(".")) == 4:
        return int.from_bytes(map(int, octets))
    return int(ip_address(text))


def are_listed(addresses: Collection[Prefix], listed: AddressList) -> bool:
    """Return True if a list has all addresses of one family, or any address if ``one_suffices``."""
    counts = (_count_among(addresses, *each) for each in ((4, listed.ipv4), (6, listed.ipv6)))
    return any(found and (listed.one_suffices or found == total) for found, total in counts)


def _count_among(addresses: Collection[Prefix], version: int, listed: frozenset[int]) -> tuple[int, int]:
    if isinstance(addresses, PodAddresses):
        return addresses.count_among(version, listed)
    spans = [_prefix_span(prefix) for prefix in addresses if prefix.version == version]
    found = sum(first <= address <= last for first, last in spans for address in listed)
    return found, sum(last - first + 1 for first, last in spans)


def _prefix_span(prefix: Prefix) -> tuple[int, int]:
    first = int(prefix.network_address)
    return first, first + (1 << (prefix.max_prefixlen - prefix.prefixlen)) - 1
