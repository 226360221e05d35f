"""Parses a CiliumPodIPPool."""

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, summarize_address_range
from itertools import combinations
from typing import Final

from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.tables import Pool
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import BOOLEAN, Schema, integer, items, mapping
from cilia.model.balancing.addresses import describe_special, read_address
from cilia.model.balancing.fields import limit, read_labels, read_selector_text, read_spec
from cilia.model.policy.language.addresses import read_literal_prefix
from cilia.model.policy.language.schemas.selectors import ADDRESS, CIDR, SELECTOR

MAX_CIDRS: Final = 32
"""Maximum number of networks of a CiliumPodIPPool, per IP family."""
MAX_RESERVED: Final = 256
"""Maximum number of prefixes needed to cover a CiliumPodIPPool's reserved ranges, per IP family.
Agents check each address against all of them.
"""
MAX_IPV4_MASK: Final = 30
"""Maximum IPv4 ``maskSize`` of a CiliumPodIPPool."""
MAX_IPV6_MASK: Final = 126
"""Maximum IPv6 ``maskSize`` of a CiliumPodIPPool."""
MASK_LENGTH_LIMITS: Final = {4: MAX_IPV4_MASK, 6: MAX_IPV6_MASK}
"""IP version -> longest prefix of a block. A smaller block would have no usable address."""
FIRST_LAST_IP_FIELDS: Final = ("allowFirstIP", "allowLastIP")
Network = IPv4Network | IPv6Network


def read_pod_pool(body: Mapping, name: str, namespace: str) -> PodPoolSpec:
    """Read a CiliumPodIPPool."""
    spec = read_spec(body, "ipv4", "ipv6", "podSelector", "namespaceSelector", *FIRST_LAST_IP_FIELDS)
    families = tuple(_read_family(at, version) for version in (4, 6) if (at := spec.get(f"ipv{version}")) is not None)
    if not families:
        body.require("spec").refuse("needs ipv4, ipv6 or both")
    return PodPoolSpec(
        name=name,
        namespace=namespace,
        families=families,
        labels=body.inner("metadata").read("labels", read_labels, dict[str, str]()),
        pod_selector=spec.read("podSelector", read_selector_text, None),
        namespace_selector=spec.read("namespaceSelector", read_selector_text, None),
        idle_fields=tuple(key for key in FIRST_LAST_IP_FIELDS if spec.read(key, Field.boolean, False)),
    )


def _read_family(at: Field, version: int) -> Pool:
    body = at.mapping().only("cidrs", "maskSize", "pool")
    limit(body, "cidrs", MAX_CIDRS)
    limit(body, "pool", MAX_CIDRS)
    items = body.require("cidrs").items()
    networks = [_read_network(item, version) for item in items]
    if not networks:
        body.require("cidrs").refuse("needs a CIDR")
    for (_, one), (index, other) in combinations(enumerate(networks), 2):
        if one.overlaps(other):
            items[index].refuse(f"overlaps {one}")
    mask_size = body.require("maskSize").integer(max(each.prefixlen for each in networks), MASK_LENGTH_LIMITS[version])
    reserved: list[str] = []
    for entry in body.each("pool", Field.mapping):
        reserved += _read_reserved(entry, networks)
        if len(reserved) > MAX_RESERVED:
            body.require("pool").refuse(
                f"its reservedRanges need more than {MAX_RESERVED} prefixes; align them to CIDR boundaries"
            )
    first, *further = map(str, networks)
    return Pool(first, mask_size, tuple(reserved), further=tuple(further))


def _read_network(at: Field, version: int) -> Network:
    network = read_literal_prefix(at, bare=False)
    if network.version != version:
        at.refuse(f"must be an IPv{version} CIDR")
    if network.prefixlen > MASK_LENGTH_LIMITS[version]:
        at.refuse(f"is too small: the prefix length must be at most {MASK_LENGTH_LIMITS[version]}")
    if special := describe_special(network[0], network[-1]):
        at.refuse(f"pods cannot use {special}")
    return network


def _read_reserved(entry: Mapping, networks: Sequence[Network]) -> Iterator[str]:
    cidr = entry.only("cidr", "reservedRanges").require("cidr")
    if (network := read_literal_prefix(cidr, bare=False)) not in networks:
        cidr.refuse("must be one of the pool's cidrs")
    limit(entry, "reservedRanges", MAX_RESERVED)
    for each in entry.each("reservedRanges", Field.mapping):
        ends = each.only("start", "end").require("start"), each.require("end")
        first, last = (ip_address(read_address(at)) for at in ends)
        for at, address in zip(ends, (first, last), strict=True):
            if address not in network:
                at.refuse(f"must be within {network}")
        if int(last) < int(first):
            ends[1].refuse(f"must not be less than start ({first})")
        yield from map(str, summarize_address_range(first, last))


_RANGE: Final = mapping({"start": ADDRESS, "end": ADDRESS}, required=("start", "end"))
_RESERVED: Final = mapping({"cidr": CIDR, "reservedRanges": items(_RANGE)}, required=("cidr",))


def _family_schema(version: int) -> Schema:
    fields = {
        "cidrs": items(CIDR, MAX_CIDRS) | {"minItems": 1},
        "maskSize": integer(1, MASK_LENGTH_LIMITS[version]),
        "pool": items(_RESERVED, MAX_CIDRS),
    }
    return mapping(fields, required=("cidrs", "maskSize"))


_FIELDS: Final = {
    "ipv4": _family_schema(4),
    "ipv6": _family_schema(6),
    "podSelector": SELECTOR,
    "namespaceSelector": SELECTOR,
}
_SCHEMA: Final = mapping(_FIELDS | dict.fromkeys(FIRST_LAST_IP_FIELDS, BOOLEAN), rare=FIRST_LAST_IP_FIELDS)
FORMAT: Final = Format(read_pod_pool, {"spec": _SCHEMA})
