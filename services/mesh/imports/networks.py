"""Represents IP addresses and networks as integers, to validate remote clusters' data quickly.

A mesh can have a million records to check.
"""

from bisect import bisect_right
from collections.abc import Iterable
from socket import AF_INET, AF_INET6, inet_ntop, inet_pton
from typing import Final

from cilia.runtime.net.spans import IPV6_BASE, Span

_MAPPED: Final = Span.of("::ffff:0:0/96")
"""The range of IPv4-mapped IPv6 addresses."""


def parse_canonical_ip(address: str) -> int:
    """Convert a remote cluster's address to an integer. Only its canonical spelling is accepted.

    Raises:
        ValueError: The text is not an IP address, or is not in canonical form.
    """
    family, base = (AF_INET6, IPV6_BASE) if ":" in address else (AF_INET, 0)
    try:
        packed = inet_pton(family, address)
    except OSError:
        raise ValueError("is not an IP address") from None
    number = base + int.from_bytes(packed)
    if _MAPPED.has(number) or inet_ntop(family, packed) != address:
        raise ValueError("is not in canonical form")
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
    def from_cidrs(cls, networks: Iterable[str]) -> "Networks":
        """Read networks such as ``10.0.0.0/24``."""
        return cls(map(Span.of, networks))

    def holds(self, first: int, last: int) -> bool:
        """Return True if all of these addresses are in one of the networks."""
        at = bisect_right(self._firsts, first)
        return at > 0 and last <= self._lasts[at - 1]

    def overlaps(self, first: int, last: int) -> bool:
        """Return True if any of these addresses is in one of the networks."""
        at = bisect_right(self._firsts, last)
        return at > 0 and first <= self._lasts[at - 1]
