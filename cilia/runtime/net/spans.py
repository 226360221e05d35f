"""Represents IPv4 and IPv6 addresses and address ranges in a single integer space."""

from ipaddress import IPv6Address, ip_network
from socket import AF_INET, AF_INET6, inet_ntoa, inet_pton
from typing import Final, NamedTuple

IPV6_BASE: Final = 1 << 128
"""The integer for the first IPv6 address. IPv4 addresses start at 0."""


class Span(NamedTuple):
    """A range of addresses as integers, from ``first`` to ``last`` inclusive."""

    first: int
    last: int

    @classmethod
    def of(cls, cidr: str) -> "Span":
        """Return the addresses of a network."""
        network = ip_network(cidr)
        first = int(network.network_address) + IPV6_BASE * (network.version == 6)
        return cls(first, first + (1 << network.max_prefixlen - network.prefixlen) - 1)

    @property
    def family(self) -> int:
        """IP version of the range, 4 or 6."""
        return 4 if self.first < IPV6_BASE else 6

    def has(self, number: int) -> bool:
        """Return True if the range contains an address, given as an integer."""
        return self.first <= number <= self.last

    def overlaps(self, other: "Span") -> bool:
        """Return True if the two ranges have an address in common."""
        return self.first <= other.last and other.first <= self.last

    def __str__(self) -> str:
        return f"{int_to_ip(self.first)}-{int_to_ip(self.last)}"


def family_of(address: str) -> int:
    """Return the IP version of an address, 4 or 6."""
    return 6 if ":" in address else 4


def ip_to_int(address: str) -> int:
    """Return the integer for an address.

    Raises:
        ValueError: The text is not an IP address.
    """
    family, base = (AF_INET6, IPV6_BASE) if ":" in address else (AF_INET, 0)
    try:
        return base + int.from_bytes(inet_pton(family, address))
    except OSError:
        raise ValueError(f"{address!r} is not an IP address") from None


def int_to_ip(number: int) -> str:
    """Return the canonical text of the address that an integer represents."""
    return inet_ntoa(number.to_bytes(4)) if number < IPV6_BASE else str(IPv6Address(number - IPV6_BASE))
