"""Rejects a CiliumPodIPPool that overlaps Service or egress addresses or cannot be used for pods.

The second check covers the conflicts for which the ipam component could not apply the pool.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.service_objects import AnySpec
from cilia.contracts.tables import Pool
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import ValueTaken
from cilia.model.allocation.index import assign
from cilia.model.allocation.pod_pools import PoolConflict
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span, ip_to_int
from services.loadbalancer.egress.collisions import list_egress_addresses
from services.loadbalancer.tables.cache import Cache


def admit_pod_pools(cache: Cache, draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[tuple[str, ...]]:
    """Check the pod pools of a change; return warnings about deleted pools that are in use.

    Raises:
        Taken: A pool overlaps other addresses, or drops a block that a node holds.
    """
    prefix = f"{PodPoolSpec.kind}//"
    pools = {key.removeprefix(prefix): spec for key, spec in changed.items() if key.startswith(prefix)}
    if not pools:
        return ()
    rows, warnings = dict(cache.address_space.pools), []
    space = replace(cache.address_space, pools=rows)
    stored = cache.catalog.pod_pools
    for name in sorted({*stored, *(row.binding.name for row in rows.values() if row.binding)} - pools.keys()):
        with suppress(PoolConflict):  # ipam may not have applied earlier changes yet
            for key, row in space.changes_for(name, stored.get(name)).items():
                assign(rows, key, row)
        yield
    for name, spec in pools.items():
        try:
            changes = space.changes_for(name, spec if isinstance(spec, PodPoolSpec) else None)
        except PoolConflict as conflict:
            raise ValueTaken(prefix + name, conflict.field, conflict.value, conflict.reason) from conflict
        for key, row in changes.items():
            if row and row.binding and row.binding.is_retired:
                warnings.append(f"pod pool {key} takes no new pods, and stays until the nodes have returned its blocks")
            elif row:
                taken = chain(_service_addresses(draft), _floating_addresses(cache, changed))
                yield from _check_addresses(taken, prefix + name, row, rows.get(key))
            assign(rows, key, row)
    return tuple(warnings)


def _check_addresses(taken: Iterable[tuple[str, Span]], key: str, row: Pool, old: Pool | None) -> Steps[None]:
    added = {cidr: Span.of(cidr) for cidr in row.cidrs if not old or cidr not in old.cidrs}
    for user, used in taken if added else ():
        for cidr, span in added.items():
            if span.overlaps(used):
                raise ValueTaken(key, f"spec.ipv{span.family}.cidrs", cidr, f"overlaps {user}")
        yield


def _floating_addresses(cache: Cache, changed: Mapping[str, AnySpec | None]) -> Iterator[tuple[str, Span]]:
    for each in list_egress_addresses(cache.egress, changed):
        if each.group.is_floating:
            yield f"the floating address {each.address} of {each.user}", Span.of(each.address)


def _service_addresses(draft: Draft) -> Iterator[tuple[str, Span]]:
    yield from (("the ClusterIP range", span) for span in draft.networks.cluster_ranges)
    yield from ((f"LoadBalancer pool {name}", span) for name, pool in draft.pools.items() for span in pool.spans)
    for name, held in (draft.catalog.allocations | draft.allocations).items():
        for address in held.service.cluster_ips + held.service.balancer_ips + held.service.external_ips if held else ():
            yield f"the address {address} of Service {name}", Span(ip_to_int(address), ip_to_int(address))
