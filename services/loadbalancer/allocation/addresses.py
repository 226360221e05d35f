"""ClusterIPs and external addresses of a service."""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.service_objects import ServiceSpec, SliceSpec
from cilia.net.spans import address_at, family_of, number_of
from services.loadbalancer.allocation.draft import Draft
from services.loadbalancer.errors import BadObject, NoRoom, Taken
from services.loadbalancer.state.catalog import pool_with
from services.loadbalancer.state.records import Claim

STATIC_BAND: Final = 256
"""First ClusterIPs, which are allocated last: people ask for them, as for DNS (KEP-3070)."""


def families_of(draft: Draft, spec: ServiceSpec, former: Sequence[str]) -> tuple[int, ...]:
    """Return a service's families, the primary first.

    Raises:
        BadObject: The cluster lacks one, or the service that of one of its addresses.
    """
    if spec.is_headless:
        return ()
    known = (*map(family_of, former), *draft.networks.cluster)
    asked = (*spec.families, *map(family_of, spec.cluster_ips)) or known[:1] or (4,)
    families = tuple(dict.fromkeys(asked + known * spec.prefers_dual_stack))
    for family in () if spec.is_imported else set(families).difference(known):
        reason = "needs a pod pool of that family, and a network in the setting cluster_networks that overlaps no pool"
        raise BadObject(spec.key, "spec.ipFamilies", f"IPv{family}", reason)
    for field, addresses in (("spec.externalIPs", spec.external_ips), ("spec.loadBalancerIP", spec.balancer_ips)):
        for address in addresses:
            if family_of(address) not in families:
                raise BadObject(spec.key, field, address, "is not in the Service's IP families (spec.ipFamilies)")
    return families


def reserve_cluster_ips(draft: Draft, spec: ServiceSpec, former: Sequence[str]) -> dict[int, str]:
    """Return for each family the ClusterIP that a service asks for or has; empty: it needs one.

    Raises:
        BadObject: It can't have one of them.
    """
    named = {family_of(address): address for address in (*former, *spec.cluster_ips)}
    addresses = {family: named.get(family, "") for family in families_of(draft, spec, former)}
    for address in filter(None, addresses.values()):
        if not spec.is_imported and address not in former and not _is_cluster_ip(draft, address):
            spans = " and ".join(map(str, draft.networks.cluster.values()))
            raise BadObject(spec.key, "spec.clusterIP", address, f"is outside of {spans}")
        draft.claim(spec, "spec.clusterIP", Claim(address))
    return addresses


def allocate_cluster_ip(draft: Draft, spec: ServiceSpec, family: int) -> str:
    """Return a free ClusterIP.

    Raises:
        NoRoom: There is none.
    """
    span = draft.networks.cluster[family]
    number = draft.next_free(f"IPv{family}", span, draft.is_vacant, start=STATIC_BAND)
    if number is None:
        raise NoRoom(spec.key, "spec.clusterIP", span, "has no free address (setting cluster_networks)")
    return address_at(number)


def reserve_external_ips(draft: Draft, spec: ServiceSpec) -> None:
    """Give a service its external addresses.

    Raises:
        BadObject: It can't have one.
    """
    field = "spec.externalIPs"
    for address in spec.external_ips:
        check_external(draft, spec, field, address)
        for other in draft.holders(Claim(address))[:1]:  # all hold it in the same way
            if not (held := draft.allocation(other)) or address not in held.service.external_ips:
                raise Taken(spec.key, field, address, f"is allocated to Service {other}")
        claim_frontends(draft, spec, address)


def check_external(draft: Draft, spec: ServiceSpec, field: str, address: str) -> None:
    """Refuse an address that we didn't allocate, if it would get others' traffic (CVE-2020-8554).

    Raises:
        BadObject: It would.
    """
    if owner := draft.networks.owner_of(address):
        raise Taken(spec.key, field, address, f"belongs to {owner}")
    if not any(span.has(number_of(address)) for span in draft.networks.external):
        raise BadObject(spec.key, field, address, "is outside the networks in the setting external_networks")
    if (pool := pool_with(draft.pools.values(), address)) and (spec.balancer_class or not pool.selects(spec)):
        raise Taken(spec.key, field, address, f"belongs to pool {pool.spec.name}, which this Service cannot use")


def claim_frontends(draft: Draft, spec: ServiceSpec, address: str) -> None:
    """Give a service its ports at an address.

    Raises:
        Taken: Another has one of them.
    """
    for index, port in enumerate(spec.ports):
        draft.claim(spec, f"spec.ports[{index}].port", Claim(address, port.port, port.protocol))


def check_backends(draft: Draft, spec: ServiceSpec | SliceSpec) -> None:
    """Refuse a ClusterIP as a backend: a packet is translated once.

    What Kubernetes lists is taken as it is: such a backend fails alone.

    Raises:
        BadObject: One is listed.
    """
    for each in () if spec.is_imported else spec.backends:
        if _is_cluster_ip(draft, each.address):
            field = "endpoints" if isinstance(spec, SliceSpec) else "spec.backends"
            raise BadObject(spec.key, field, each.address, "is a ClusterIP, which cannot be a backend")


def _is_cluster_ip(draft: Draft, address: str) -> bool:
    span = draft.networks.cluster.get(family_of(address))
    return span is not None and span.has(number_of(address))
