"""LB-IPAM: allocates LoadBalancer addresses to Services from pools.

A Service keeps its address until the Service changes, even if the pool is disabled or no longer
selects it. A pool update that would remove an address in use is rejected.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.contracts.names import suggest
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import Service, ServiceType
from cilia.model.allocation.addresses import check_external, claim_frontends
from cilia.model.allocation.catalog import BalancerPool, pool_with, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import BadObject, ObjectMissing, ValueTaken
from cilia.model.allocation.records import Claim, SharingTerms
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of, int_to_ip

ADDRESS_FIELD: Final = "spec.loadBalancerIP"
POOL_FIELD: Final = "metadata.annotations[service.cilia.io/pool]"


def check_pool(draft: Draft, pool: BalancerPool) -> Steps[None]:
    """Check that a LoadBalancer pool overlaps no other pool and no ClusterIP range.

    Raises:
        Taken: It overlaps a range, which the error names.
    """
    for span in pool.spans:
        others = (each for each in draft.pools.values() if each is not pool and any(map(span.overlaps, each.spans)))
        if user := next((f"pool {each.spec.name}" for each in others), draft.networks.describe_overlap(span)):
            raise ValueTaken(pool.spec.key, "spec.blocks", span, f"overlaps {user}")
        yield


def check_pools_in_use(draft: Draft) -> Steps[None]:
    """Check that no changed or deleted pool drops an address that a Service uses.

    Raises:
        Taken: A pool does. The error names the pool, the address and the Service.
    """
    changed = [pool for name, pool in draft.catalog.pools.items() if draft.pools.get(name) is not pool]
    for name in draft.catalog.public if changed else ():
        for address in held.service.exclusive_ips if (held := draft.allocation(name)) else ():
            if (pool := pool_with(changed, address)) and not pool_with(draft.pools.values(), address):
                reason = f"is in use by Service {name}; move or delete the Service, or disable the pool"
                raise ValueTaken(pool.spec.key, "spec.blocks", address, reason)
        yield


def reserve_balancer_ips(draft: Draft, spec: ServiceSpec, previous: Sequence[str]) -> tuple[str, ...]:
    """Reserve a Service's requested LoadBalancer addresses, and existing ones that it may keep.

    Raises:
        BadObject: A requested address or pool is not available to the Service.
    """
    if spec.type is not ServiceType.LOAD_BALANCER:
        return ()
    if spec.balancer_class:
        for address in spec.balancer_ips:
            check_external(draft, spec, "status.loadBalancer", address)
            claim_frontends(draft, spec, address)
        return spec.balancer_ips
    if spec.pool and spec.pool not in draft.pools:
        raise ObjectMissing(spec.key, POOL_FIELD, spec.pool, "is not a known pool" + suggest(spec.pool, draft.pools))
    for address in spec.balancer_ips:
        _check_request(draft, spec, address, is_new=address not in previous)
    addresses = list(spec.balancer_ips)
    for address in previous:
        fits = pool_with([draft.pools[spec.pool]] if spec.pool else draft.pools.values(), address)
        if fits and family_of(address) not in map(family_of, addresses) and not why_not_shared(draft, spec, address):
            addresses.append(address)
    for address in addresses:
        claim_frontends(draft, spec, address)
    return tuple(addresses)


def reclaimable_addresses(draft: Draft, spec: ServiceSpec) -> tuple[str, ...]:
    """Return the addresses in a Service's status that belong to a pool which selects the
    Service.
    """
    selecting = [pool for pool in draft.pools.values() if pool.selects(spec)]
    return tuple(each for each in spec.former_ips if pool_with(selecting, each) and not draft.networks.owner_of(each))


def allocate_balancer_ips(draft: Draft, spec: ServiceSpec, service: Service) -> Service:
    """Return a Service with an address of each family, or with the reason why it lacks one."""
    if spec.type is not ServiceType.LOAD_BALANCER:
        return service
    if spec.balancer_class:
        return (
            service
            if service.balancer_ips
            else replace(service, pending=f"waiting for {spec.balancer_class} to assign an address")
        )
    addresses, pending = service.balancer_ips, ""
    for family in map(family_of, service.cluster_ips):
        if family in map(family_of, addresses):
            continue
        pools = [pool for _, pool in sorted(draft.pools.items()) if any(span.family == family for span in pool.spans)]
        if address := _find_free_address(draft, spec, family, [pool for pool in pools if not _why_closed(pool, spec)]):
            addresses += (address,)
        else:
            named = sorted(
                (_why_closed(pool, spec), pool.spec.name) for pool in pools if spec.pool in ("", pool.spec.name)
            )
            reasons = "; ".join(f"pool {name} {reason or 'is exhausted'}" for reason, name in named[:3])
            pending = f"no IPv{family} address: {reasons or 'no pool has addresses of this family'}"
    return replace(service, balancer_ips=addresses, pending=pending)


def _check_request(draft: Draft, spec: ServiceSpec, address: str, *, is_new: bool) -> None:
    pool = pool_with(draft.pools.values(), address)
    if pool is None or spec.pool not in ("", pool.spec.name):
        raise BadObject(
            spec.key, ADDRESS_FIELD, address, f"is outside of pool {spec.pool}" if spec.pool else "is not in any pool"
        )
    if is_new and (reason := _why_closed(pool, spec)):
        raise BadObject(spec.key, ADDRESS_FIELD, address, f"is in pool {pool.spec.name}, which {reason}")
    if is_new and (owner := draft.networks.owner_of(address)):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to {owner}")
    if reason := why_not_shared(draft, spec, address):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, reason)


def _why_closed(pool: BalancerPool, spec: ServiceSpec) -> str:
    if spec.pool not in ("", pool.spec.name):
        return "is not the requested pool"
    if pool.spec.is_disabled:
        return "is disabled"
    return "" if pool.selects(spec) else "does not select the Service"


def _find_free_address(draft: Draft, spec: ServiceSpec, family: int, pools: Sequence[BalancerPool]) -> str:
    for address in shareable_addresses(draft, spec):
        if family_of(address) == family and pool_with(pools, address):
            return address
    for pool in pools:
        for index, span in enumerate(pool.spans):
            is_usable = span.family == family and not draft.networks.describe_overlap(span)
            if is_usable and (number := draft.next_free(f"{pool.spec.key} {index}", span, draft.is_vacant)):
                return int_to_ip(number)
    return ""


# Sharing of a LoadBalancer address among Services, by the rules of Cilium's LB-IPAM.


def sharing_of(spec: ServiceSpec) -> SharingTerms | None:
    """Return the conditions under which a Service shares addresses; None without a sharing key."""
    if not spec.sharing_key:
        return None
    pods = f"{spec.namespace} {sorted(spec.selector.items()) or spec.name}" if spec.balancing.external_local else ""
    return SharingTerms(spec.sharing_key, (spec.namespace, *spec.sharing_namespaces), pods)


def why_not_shared(draft: Draft, spec: ServiceSpec, address: str) -> str:
    """Return why a Service cannot share an address, or an empty string. Ports are not checked."""
    ours = sharing_of(spec)
    for other in draft.holders(Claim(address)):
        held, taken = draft.allocation(other), f"is taken by Service {other}"
        theirs = held.sharing if held and address in held.service.balancer_ips else None
        if ours is None or theirs is None or ours.key != theirs.key:
            return f"{taken}, and they have no sharing key in common"
        if not (_allows_namespace(ours, other) and _allows_namespace(theirs, service_of(spec))):
            return f"{taken}, and both must allow sharing with the other's namespace"
        if ours.local_pods != theirs.local_pods:
            return f"{taken}; if either has externalTrafficPolicy Local, both must have it and select the same pods"
    return ""


def shareable_addresses(draft: Draft, spec: ServiceSpec) -> Iterator[str]:
    """Yield the addresses of other Services that this Service may share."""
    ours = sharing_of(spec)
    others = filter(None, map(draft.allocation, draft.holders(ours.claim) if ours else ()))
    for address in sorted({address for other in others for address in other.service.balancer_ips}):
        is_clear = not any(draft.holders(Claim(address, port.port, port.protocol)) for port in spec.ports)
        if is_clear and not why_not_shared(draft, spec, address):
            yield address


def _allows_namespace(sharing: SharingTerms, service: str) -> bool:
    return "*" in sharing.namespaces or service.partition("/")[0] in sharing.namespaces
