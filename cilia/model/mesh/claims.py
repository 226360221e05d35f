"""Validates the name, ID, routing mode and networks that a cluster claims in a mesh.

A remote cluster is not trusted, so its values must be checked. This module checks one cluster
alone; :mod:`cilia.model.mesh.conflicts` compares two clusters.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, NamedTuple

from cilia.contracts.identities import CLUSTER_ID_BITS
from cilia.contracts.mesh import Membership
from cilia.contracts.names import LABEL_IN_WORDS, is_label

MAX_NETWORKS: Final = 256
"""Maximum number of pod networks of a cluster, and of its node networks."""
MIN_PREFIX_LENGTH: Final = {4: 8, 6: 16}
MAX_SHOWN_CHARS: Final = 80
"""Maximum number of characters of an invalid value that an error message quotes."""
_ROUTING_RE: Final = re.compile(r"(native|vxlan:[0-9]{1,5})?")
_SPECIAL: Final = {
    ip_network(network): purpose
    for purpose, networks in (
        ("reserved", ("0.0.0.0/8", "255.255.255.255/32", "::/8")),
        ("loopback", ("127.0.0.0/8",)),
        ("link-local", ("169.254.0.0/16", "fe80::/10")),
        ("multicast", ("224.0.0.0/4", "ff00::/8")),
    )
    for network in networks
}
"""Special-purpose networks, which are not routed between nodes (RFC 6890)."""


class Conflict(NamedTuple):
    """Reason why a cluster can't be in a mesh."""

    field: str
    """The offending field of the cluster's :class:`Membership` or :class:`Numbering`."""
    value: str
    other: str
    """The cluster with the conflicting claim; empty if the value is invalid by itself."""
    text: str
    """One sentence: what is wrong, and what to do."""


@lru_cache(maxsize=4096)
def network_of(text: str) -> IPv4Network | IPv6Network:
    """Parse a CIDR.

    Raises:
        ValueError: The text is not a valid CIDR.
    """
    return ip_network(text)


def network_problem(text: str) -> str:
    """Return why a CIDR cannot be a pod or node network; empty if it can."""
    try:
        network = network_of(text)
    except ValueError:
        return "is not a valid CIDR"
    if str(network) != text or "%" in text:
        return "is not a canonical CIDR such as 10.1.0.0/16 or fd00:1::/64"
    if network.prefixlen < MIN_PREFIX_LENGTH[network.version]:
        return f"is larger than a /{MIN_PREFIX_LENGTH[network.version]}"
    return next((f"contains {purpose} addresses" for each, purpose in _SPECIAL.items() if each.overlaps(network)), "")


def find_invalid_claim(claims: Membership) -> Conflict | None:
    """Return the first invalid claim of a cluster; None if all claims are valid."""
    found = next(_invalid_claims(claims), None)
    if found is None:
        return None
    field, value, text = found
    return Conflict(field, str(value)[:MAX_SHOWN_CHARS], "", text)


def _invalid_claims(claims: Membership) -> Iterator[tuple[str, object, str]]:
    name, number, bits = claims.name, claims.numbering.cluster_id, claims.numbering.cluster_id_bits
    if not is_label(name):
        yield "name", name, f"{name[:MAX_SHOWN_CHARS]!r} is not a valid cluster name: use {LABEL_IN_WORDS}"
    if bits not in CLUSTER_ID_BITS:
        allowed = f"{CLUSTER_ID_BITS[0]} to {CLUSTER_ID_BITS[-1]}"
        yield "cluster_id_bits", bits, f"cluster {name} has {bits} cluster ID bits; the allowed range is {allowed}"
    elif not 0 < number < 1 << bits:
        advice = f"set cluster_id of its identity component to a unique value from 1 to {(1 << bits) - 1}"
        yield "cluster_id", number, f"cluster {name} has ID {number}; {advice}"
    if not _ROUTING_RE.fullmatch(claims.routing):
        yield "routing", claims.routing, f"cluster {name} must use routing 'native' or 'vxlan:<port>'"
    if not claims.pod_networks:
        yield "pod_networks", "", f"cluster {name} has no address pool yet; start its ipam component"
    for field, networks in (("pod_networks", claims.pod_networks), ("node_networks", claims.node_networks)):
        if len(networks) > MAX_NETWORKS:
            yield field, len(networks), f"cluster {name} has {len(networks):,} {field}; the limit is {MAX_NETWORKS}"
        for network in networks:
            if reason := network_problem(network):
                yield field, network, f"{network[:MAX_SHOWN_CHARS]!r}, one of the {field} of cluster {name}, {reason}"
