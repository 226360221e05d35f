"""Allocates a Service's ClusterIPs, and validates its external addresses and backends."""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.service_objects import ServiceSpec, SliceSpec
from cilia.model.allocation.catalog import pool_with
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import BadObject, NoCapacity, ValueTaken
from cilia.model.allocation.records import Claim
from cilia.runtime.net.spans import family_of, int_to_ip, ip_to_int

STATIC_BAND: Final = 256
"""Number of low ClusterIPs that are allocated last, because users request them (KEP-3070)."""


def families_of(draft: Draft, spec: ServiceSpec, previous: Sequence[str]) -> tuple[int, ...]:
    """Return a Service's IP families, with the primary family first.

    Raises:
        BadObject: The cluster lacks a requested family, or an address is in none of the families.
    """
    if spec.is_headless:
        return ()
    known = (*map(family_of, previous), *draft.networks.cluster)
    requested = (*spec.families, *map(family_of, spec.cluster_ips)) or known[:1] or (4,)
    families = tuple(dict.fromkeys(requested + known * spec.prefers_dual_stack))
    for family in () if spec.is_imported else set(families).difference(known):
        reason = "needs a pod pool of that family, and a network in the setting cluster_networks that overlaps no pool"
        raise BadObject(spec.key, "spec.ipFamilies", f"IPv{family}", reason)
    for field, addresses in (("spec.externalIPs", spec.external_ips), ("spec.loadBalancerIP", spec.balancer_ips)):
        for address in addresses:
            if family_of(address) not in families:
                raise BadObject(spec.key, field, address, "is not in the Service's IP families (spec.ipFamilies)")
    return families


def reserve_cluster_ips(draft: Draft, spec: ServiceSpec, previous: Sequence[str]) -> dict[int, str]:
    """Reserve a Service's requested or existing ClusterIPs, and return them by IP family.

    An empty address means that the family still needs a ClusterIP.

    Raises:
        BadObject: An address is taken, or is outside the ClusterIP range.
    """
    named = {family_of(address): address for address in (*previous, *spec.cluster_ips)}
    addresses = {family: named.get(family, "") for family in families_of(draft, spec, previous)}
    for address in filter(None, addresses.values()):
        if not spec.is_imported and address not in previous and not _is_cluster_ip(draft, address):
            spans = " and ".join(map(str, draft.networks.cluster.values()))
            raise BadObject(spec.key, "spec.clusterIP", address, f"is outside of {spans}")
        draft.claim(spec, "spec.clusterIP", Claim(address))
    return addresses


def allocate_cluster_ip(draft: Draft, spec: ServiceSpec, family: int) -> str:
    """Return a free ClusterIP.

    Raises:
        NoCapacity: The ClusterIP range is exhausted.
    """
    span = draft.networks.cluster[family]
    number = draft.next_free(f"IPv{family}", span, draft.is_vacant, start=STATIC_BAND)
    if number is None:
        raise NoCapacity(spec.key, "spec.clusterIP", span, "has no free address (setting cluster_networks)")
    return int_to_ip(number)


def reserve_external_ips(draft: Draft, spec: ServiceSpec) -> None:
    """Reserve a Service's ports on its ``externalIPs``.

    Raises:
        BadObject: An address is not allowed, or an address or port is taken.
    """
    field = "spec.externalIPs"
    for address in spec.external_ips:
        check_external(draft, spec, field, address)
        for other in draft.holders(Claim(address))[:1]:  # all holders use it in the same way
            if not (held := draft.allocation(other)) or address not in held.service.external_ips:
                raise ValueTaken(spec.key, field, address, f"is allocated to Service {other}")
        claim_frontends(draft, spec, address)


def check_external(draft: Draft, spec: ServiceSpec, field: str, address: str) -> None:
    """Check that an address not allocated by Cilia cannot capture other traffic (CVE-2020-8554).

    Raises:
        BadObject: The address has another purpose, or is outside ``external_networks``.
    """
    if owner := draft.networks.owner_of(address):
        raise ValueTaken(spec.key, field, address, f"belongs to {owner}")
    if not any(span.has(ip_to_int(address)) for span in draft.networks.external):
        raise BadObject(spec.key, field, address, "is outside the networks in the setting external_networks")
    if (pool := pool_with(draft.pools.values(), address)) and (spec.balancer_class or not pool.selects(spec)):
        raise ValueTaken(spec.key, field, address, f"belongs to pool {pool.spec.name}, which this Service cannot use")


def claim_frontends(draft: Draft, spec: ServiceSpec, address: str) -> None:
    """Reserve a Service's ports on an address.

    Raises:
        Taken: Another Service uses one of the ports.
    """
    for index, port in enumerate(spec.ports):
        draft.claim(spec, f"spec.ports[{index}].port", Claim(address, port.port, port.protocol))


def check_backends(draft: Draft, spec: ServiceSpec | SliceSpec) -> None:
    """Reject a ClusterIP as a backend, because a packet is translated only once.

    Objects from Kubernetes are accepted anyway, so that only the affected backend fails.

    Raises:
        BadObject: A backend is a ClusterIP.
    """
    for each in () if spec.is_imported else spec.backends:
        if _is_cluster_ip(draft, each.address):
            field = "endpoints" if isinstance(spec, SliceSpec) else "spec.backends"
            raise BadObject(spec.key, field, each.address, "is a ClusterIP, which cannot be a backend")


def _is_cluster_ip(draft: Draft, address: str) -> bool:
    span = draft.networks.cluster.get(family_of(address))
    return span is not None and span.has(ip_to_int(address))
