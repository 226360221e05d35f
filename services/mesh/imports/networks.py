"""Addresses and networks of remote clusters as numbers: a million rows are held against them."""

import socket
from bisect import bisect_right
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Final, NamedTuple

_IPV6: Final = 1 << 128
"""Bit of all numbers of that family."""
_MAPPED: Final = range(_IPV6 | 0xFFFF << 32, _IPV6 | 1 << 48)
"""IPv4 addresses in the guise of IPv6."""


class Span(NamedTuple):
    """Addresses from ``first`` to ``last``, both included."""

    first: int
    last: int

    @classmethod
    def of(cls, network: str) -> "Span":
        """Read a network such as ``10.0.0.0/24``.

        Raises:
            ValueError: It is none.
        """
        found = ip_network(network)
        first = int(found.network_address) | (_IPV6 if found.version == 6 else 0)
        return cls(first, first + found.num_addresses - 1)


def number_of(address: str) -> int:
    """Return the number of an address of either family.

    Raises:
        ValueError: It is no address, or not in the one form that each has.
    """
    family, mark = (socket.AF_INET6, _IPV6) if ":" in address else (socket.AF_INET, 0)
    try:
        packed = socket.inet_pton(family, address)
    except OSError:
        raise ValueError("is no address") from None
    number = int.from_bytes(packed) | mark
    if number in _MAPPED or socket.inet_ntop(family, packed) != address:
        raise ValueError("is not the usual form of its address")
    return number


class Networks:
    """Set of networks."""

    def __init__(self, spans: Iterable[Span]) -> None:
        self._firsts: list[int] = []
        self._lasts: list[int] = []
        for first, last in sorted(spans):
            if self._lasts and first <= self._lasts[-1]:
                self._lasts[-1] = max(last, self._lasts[-1])
            else:
                self._firsts.append(first)
                self._lasts.append(last)

    @classmethod
    def of(cls, networks: Iterable[str]) -> "Networks":
        """Read networks such as ``10.0.0.0/24``."""
        return cls(map(Span.of, networks))

    def holds(self, first: int, last: int) -> bool:
        """Tell whether all of these addresses are in one of the networks."""
        at = bisect_right(self._firsts, first)
        return at > 0 and last <= self._lasts[at - 1]

    def overlaps(self, first: int, last: int) -> bool:
        """Tell whether any of these addresses is in one of the networks."""
        at = bisect_right(self._firsts, last)
        return at > 0 and first <= self._lasts[at - 1]
