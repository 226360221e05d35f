"""Checks that Services fit into the BPF maps, and that pod pools overlap nothing. No I/O."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from cilia.contracts.loadbalancer import MapForecast
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.service_objects import AnySpec, ServiceSpec, SliceSpec
from cilia.contracts.services import MAX_BACKENDS
from cilia.contracts.tables import Pool
from cilia.model.allocation.catalog import Catalog, key_of, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.entry_counts import (
    MAPS,
    NO_ENTRIES,
    EntryCounts,
    adjust_total,
    check_capacity,
    required_entries,
)
from cilia.model.allocation.errors import NoCapacity, ValueTaken
from cilia.model.allocation.index import assign
from cilia.model.allocation.pod_pools import PoolConflict
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span, family_of, ip_to_int
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.members import members_of


def admit(cache: Cache, draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[tuple[MapForecast, ...]]:
    """Forecast the maps' usage. A change that needs no additional entries is always admitted.

    Raises:
        NoCapacity: A map would be too full, or a Service would have too many backends.
    """
    slices, total = slices_after(cache.catalog, changed), cache.tables.demand
    demands: dict[str, EntryCounts] = {}
    for name in {**draft.allocations, **slices}:
        spec, held = changed.get(key_of(name), cache.catalog.specs.get(name)), draft.allocation(name)
        demands[name], before = NO_ENTRIES, cache.tables.demands.get(name, NO_ENTRIES)
        if isinstance(spec, ServiceSpec) and held:
            parts = slices.get(name, cache.catalog.slices[name]).values()
            counts, targets = Counter[int](), 0
            for member in members_of(spec, held.service, parts, cache.pods):
                counts[family_of(member.listed.address)] += 1
                targets += member.targets
                yield
            demands[name] = required_entries(held.service, targets)
            if (largest := max(counts.values(), default=0)) > MAX_BACKENDS and demands[name] > before:
                raise NoCapacity(
                    spec.key, "spec", largest, f"backends in one IP family exceed the limit of {MAX_BACKENDS:,}"
                )
        total = adjust_total(total, before, demands[name])
        yield
    for index in range(len(MAPS)):
        if total[index] > cache.tables.demand[index]:
            check_capacity(MAPS[index], index, total[index], demands, cache.tables.demands)
    return tuple(MapForecast(each.name, entries, each.max_entries) for each, entries in zip(MAPS, total, strict=True))


def slices_after(catalog: Catalog, changed: Mapping[str, AnySpec | None]) -> dict[str, dict[str, SliceSpec]]:
    """Return all EndpointSlices, after the change, of each Service whose slices it affects."""
    after: dict[str, dict[str, SliceSpec]] = {}
    for key, new in changed.items():
        for spec in (catalog.objects[key].spec if key in catalog.objects else None, new):
            if isinstance(spec, SliceSpec) and (name := service_of(spec)) not in after:
                after[name] = {each: part for each, part in catalog.slices[name].items() if each not in changed}
        if isinstance(new, SliceSpec):
            after[service_of(new)][key] = new
    return after


def admit_pod_pools(cache: Cache, draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[tuple[str, ...]]:
    """Check the pod pools of a change; return warnings about deleted pools that are in use.

    The second check covers the conflicts for which the ipam component could not apply the pool.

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
                taken = chain(_service_addresses(draft), *(each.list_reserved(changed) for each in cache.admissions))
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


def _service_addresses(draft: Draft) -> Iterator[tuple[str, Span]]:
    yield from (("the ClusterIP range", span) for span in draft.networks.cluster_ranges)
    yield from ((f"LoadBalancer pool {name}", span) for name, pool in draft.pools.items() for span in pool.spans)
    for name, held in (draft.catalog.allocations | draft.allocations).items():
        for address in held.service.cluster_ips + held.service.balancer_ips + held.service.external_ips if held else ():
            yield f"the address {address} of Service {name}", Span(ip_to_int(address), ip_to_int(address))
