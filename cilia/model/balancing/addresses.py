"""Validates the frontend and backend IP addresses of Services.

An address must mean the same on every node, so it cannot have an IPv6 zone, for example.
"""

import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

from cilia.manifests.documents import Field
from cilia.model.policy.language.addresses import read_literal_prefix

Address = IPv4Address | IPv6Address
FAMILIES: Final = {"IPv4": 4, "IPv6": 6}
_SPECIAL_RANGES: Final = {
    ip_network(network): kind
    for kind, networks in {
        "unspecified": ("0.0.0.0/8", "::/128"),
        "loopback": ("127.0.0.0/8", "::1/128"),
        "link-local": ("169.254.0.0/16", "fe80::/10"),
        "multicast": ("224.0.0.0/4", "ff00::/8"),
        "broadcast": ("255.255.255.255/32",),
        "IPv4-mapped": ("::ffff:0:0/96",),
    }.items()
    for network in networks
}
COMMON_IPV4: Final = re.compile(r"(?:10|100|172|192|198)(?:\.(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])){3}")
"""Matches common IPv4 backend addresses that are canonical and not special-purpose. This fast path
takes a tenth of the time of :mod:`ipaddress`.
"""


def family_of(address: str) -> int:
    """Return the IP version of an address, 4 or 6."""
    return 6 if ":" in address else 4


def read_address(at: Field) -> str:
    """Read an address; return its canonical text."""
    text = at.text()
    if COMMON_IPV4.fullmatch(text):
        return text
    if "%" in text:
        at.refuse("must not have an IPv6 zone (%)")
    try:
        address = ip_address(text)
    except ValueError:
        at.refuse("must be an IP address, such as 10.0.0.1 or fd00::1")
    refuse_special(at, address, address)
    return str(address)


def refuse_special(at: Field, first: Address, last: Address) -> None:
    """Reject a range that contains special-purpose addresses, which a Service cannot use."""
    if special := describe_special(first, last):
        at.refuse(f"Services cannot use {special}")


def describe_special(first: Address, last: Address) -> str:
    """Name the special-purpose addresses in a range; empty if it has none."""
    for network, kind in _SPECIAL_RANGES.items():
        if network.version == first.version and (
            first in network or int(first) <= int(network.network_address) <= int(last)
        ):
            return f"{kind} addresses ({network})"
    return ""


def read_network(at: Field) -> str:
    """Read a source range as a CIDR. Surrounding spaces are allowed, as in Kubernetes."""
    network = read_literal_prefix(Field(at.document, at.path, at.text().strip()), bare=False)
    if isinstance(first := network.network_address, IPv6Address) and first.ipv4_mapped:
        at.refuse("is IPv4-mapped; write it as IPv4")
    return str(network)
