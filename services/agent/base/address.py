"""IPv4 and IPv6 addresses and prefixes in the 128-bit form that the BPF maps use.

IPv4 addresses are IPv4-mapped (RFC 4291, 2.5.5.2): 192.0.2.1 is ::ffff:192.0.2.1, and a /24 becomes
a /120. Both families can therefore share one table, one sort order and one longest-prefix match.
"""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from socket import AF_INET, AF_INET6, inet_pton
from typing import Final

from msgspec import Struct

HOST_BITS: Final = 128
IPV4_MAPPED: Final = 0xFFFF << 32
"""The prefix ::ffff:0:0/96. Adding an IPv4 address to it gives the IPv4-mapped address."""
MAPPED_BITS: Final = 96
_MAPPED_BYTES: Final = IPV4_MAPPED.to_bytes(16)[:12]
_IPV4_LENGTHS: Final = {str(length): MAPPED_BITS + length for length in range(33)}


class Prefix(Struct, frozen=True, order=True, gc=False):
    """An IP prefix. The address is in host byte order, and its host bits are zero.

    It is not a tuple, which would take twice the memory and be scanned by the garbage collector.
    """

    address: int
    length: int = HOST_BITS

    def __iter__(self) -> Iterator[int]:
        return iter((self.address, self.length))

    def holds(self, inner: "Prefix") -> bool:
        """Return True if this prefix contains or equals ``inner``."""
        behind = HOST_BITS - self.length
        return self.length <= inner.length and self.address >> behind == inner.address >> behind


def ip_to_int(address: str) -> int:
    """Parse an IP address into a 128-bit integer in host byte order.

    Raises:
        ValueError: The text is not an IP address.
    """
    try:  # IPv4 is the common case, and ipaddress takes ten times as long
        return int.from_bytes(inet_pton(AF_INET, address), "big") | IPV4_MAPPED
    except OSError:
        return int(ip_address(address))


def ipv4_to_int(address: str) -> int:
    """Parse an IPv4 address into a 32-bit integer in host byte order."""
    try:
        return int.from_bytes(inet_pton(AF_INET, address))
    except OSError:
        return int(IPv4Address(address))  # raises a ValueError with the reason


def is_ipv4(number: int) -> bool:
    """Return True if the address is IPv4-mapped."""
    return number >> 32 == 0xFFFF


def ip_text(number: int) -> str:
    """Format a 128-bit address as text. This is the inverse of :func:`ip_to_int`."""
    return str(IPv4Address(number ^ IPV4_MAPPED) if is_ipv4(number) else IPv6Address(number))


def pack_ip(number: int) -> bytes:
    """Return an address as ``struct address``."""
    return number.to_bytes(16, "big")


def parse_packed(address: str) -> bytes:
    """Parse an IP address into ``struct address``; raise OSError if it is invalid."""
    return inet_pton(AF_INET6, address) if ":" in address else _MAPPED_BYTES + inet_pton(AF_INET, address)


def unpack_ip(address: bytes) -> int:
    """Return ``struct address`` as a number."""
    return int.from_bytes(address, "big")


def prefix(cidr: str) -> Prefix:
    """Parse a CIDR such as ``10.0.0.0/8`` or ``fd00::/64``.

    Raises:
        ValueError: The CIDR is invalid, or has host bits set.
    """
    address, _, bits = cidr.partition("/")
    if ":" not in address and (length := _IPV4_LENGTHS.get(bits)):  # ipaddress takes ten times as long
        with suppress(ValueError):
            if not (number := ip_to_int(address)) % (1 << HOST_BITS - length):
                return Prefix(number, length)
    network = ip_network(cidr)
    length = network.prefixlen + (MAPPED_BITS if network.version == 4 else 0)
    return Prefix(ip_to_int(str(network.network_address)), length)


def cidr_of(prefix: Prefix) -> str:
    """Format a prefix as a CIDR. An IPv4-mapped prefix gets its IPv4 length, such as /24."""
    is_mapped = prefix.length >= MAPPED_BITS and is_ipv4(prefix.address)
    return f"{ip_text(prefix.address)}/{prefix.length - (MAPPED_BITS if is_mapped else 0)}"
