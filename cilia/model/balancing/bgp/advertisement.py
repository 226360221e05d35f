"""Parses CiliumBGPAdvertisement."""

import re
from collections.abc import Iterator
from typing import Final

from cilia.contracts.announcement_objects import Advertisement, AdvertisementSpec, AdvertisementType
from cilia.contracts.announcements import Attributes
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import TEXT, UINT32, choice, closed_spec, integer, items, named, open_object
from cilia.model.balancing.bgp.values import ALL_32_BITS, read_interface
from cilia.model.balancing.fields import forbid, limit, read_labels, read_selector_text, read_spec
from cilia.model.policy.language.schemas.selectors import SELECTOR

MAX_ENTRIES: Final = 256
"""Maximum number of entries in a CiliumBGPAdvertisement."""
MAX_COMMUNITIES: Final = 64
"""Maximum number of BGP communities of one type in an advertisement's entry."""
ADDRESS_TYPES: Final = ("LoadBalancerIP", "ExternalIP", "ClusterIP")
NAMED_COMMUNITIES: Final = {
    "internet": (0, 0),
    "planned-shut": (65535, 0),
    "accept-own": (65535, 1),
    "route-filter-translated-v4": (65535, 2),
    "route-filter-v4": (65535, 3),
    "route-filter-translated-v6": (65535, 4),
    "route-filter-v6": (65535, 5),
    "llgr-stale": (65535, 6),
    "no-llgr": (65535, 7),
    "blackhole": (65535, 666),
    "no-export": (65535, 65281),
    "no-advertise": (65535, 65282),
    "no-export-subconfed": (65535, 65283),
    "no-peer": (65535, 65284),
}
_SELECTOR_TYPES: Final = (AdvertisementType.SERVICE, AdvertisementType.POD_POOL)


def read_advertisement(body: Mapping, name: str, _namespace: str) -> AdvertisementSpec:
    """Read a CiliumBGPAdvertisement."""
    spec = read_spec(body, "advertisements")
    spec.require("advertisements")
    limit(spec, "advertisements", MAX_ENTRIES)
    labels = body.inner("metadata").read("labels", read_labels, dict[str, str]())
    return AdvertisementSpec(name=name, labels=labels, entries=spec.each("advertisements", _read_entry))


def describe_unused_entries(spec: AdvertisementSpec) -> Iterator[str]:
    """Yield a warning for each part of an advertisement that has no effect."""
    for index, entry in enumerate(spec.entries):
        path = f"spec.advertisements[{index}]"
        if entry.type in _SELECTOR_TYPES and entry.selector is None:
            yield f"{path} has no selector, so it advertises nothing; 'selector: {{}}' selects all"
        if entry.type not in _SELECTOR_TYPES and entry.selector is not None:
            yield f"{path}.selector has no effect for the type {entry.type}"


def _read_entry(at: Field) -> Advertisement:
    body = at.mapping().only("advertisementType", "service", "interface", "selector", "attributes")
    kind = AdvertisementType(body.require("advertisementType").one_of(tuple(AdvertisementType)))
    service = body.inner("service").only("addresses", "aggregationLengthIPv4", "aggregationLengthIPv6")
    if kind is not AdvertisementType.SERVICE:
        forbid(body, ("service",), "needs advertisementType: Service")
    elif not service.require("addresses").items():
        service.require("addresses").refuse(f"needs one of {', '.join(ADDRESS_TYPES)}")
    interface = ""
    if kind is AdvertisementType.INTERFACE:
        interface = read_interface(body.inner("interface").only("name").require("name"))
    else:
        forbid(body, ("interface",), "needs advertisementType: Interface")
    return Advertisement(
        kind,
        body.read("selector", read_selector_text, None),
        service.each("addresses", lambda item: item.one_of(ADDRESS_TYPES)),
        service.read("aggregationLengthIPv4", lambda length: length.integer(0, 32), None),
        service.read("aggregationLengthIPv6", lambda length: length.integer(0, 128), None),
        interface,
        _read_attributes(body.inner("attributes").only("communities", "localPreference")),
    )


def _read_attributes(body: Mapping) -> Attributes:
    listed = body.inner("communities").only("standard", "wellKnown", "large")
    for key, _ in listed:
        limit(listed, key, MAX_COMMUNITIES)
    communities = {
        *listed.each("standard", _read_standard_community),
        *listed.each("wellKnown", lambda at: NAMED_COMMUNITIES[at.one_of(tuple(NAMED_COMMUNITIES))]),
        *listed.each("large", _read_large_community),
    }
    preference = body.read("localPreference", lambda at: at.integer(0, ALL_32_BITS), -1)
    return Attributes(tuple(sorted(communities)), preference)


def _read_numbers(at: Field) -> tuple[int, ...]:
    is_valid = re.fullmatch(r"[0-9]{1,10}(:[0-9]{1,10}){0,2}", at.text())
    return tuple(map(int, at.text().split(":"))) if is_valid else ()


def _read_standard_community(at: Field) -> tuple[int, ...]:
    numbers = _read_numbers(at)
    if len(numbers) == 1:
        numbers = divmod(numbers[0], 1 << 16)
    if len(numbers) != 2 or max(numbers) >> 16:
        at.refuse('must be two 16-bit numbers, such as "65000:100", or one 32-bit number')
    return numbers


def _read_large_community(at: Field) -> tuple[int, ...]:
    numbers = _read_numbers(at)
    if len(numbers) != 3 or max(numbers) > ALL_32_BITS:
        at.refuse('must be three 32-bit numbers, such as "65000:1:100"')
    return numbers


_ENTRY: Final = open_object(
    advertisementType=choice(*(each.value for each in AdvertisementType)),
    selector=SELECTOR,
    service=open_object(
        addresses=items(choice(*ADDRESS_TYPES)),
        aggregationLengthIPv4=integer(0, 32),
        aggregationLengthIPv6=integer(0, 128),
    ),
    interface=named(),
    attributes=open_object(
        communities=open_object(standard=items(TEXT), wellKnown=items(choice(*NAMED_COMMUNITIES)), large=items(TEXT)),
        localPreference=UINT32,
    ),
)
FORMAT: Final = Format(read_advertisement, closed_spec(advertisements=items(_ENTRY)), category="ciliumbgp")
