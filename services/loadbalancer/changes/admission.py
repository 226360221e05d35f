"""Checks that new or changed Services fit into the BPF maps of every node. No I/O."""

from collections import Counter
from collections.abc import Mapping

from cilia.contracts.loadbalancer import MapForecast
from cilia.contracts.service_objects import AnySpec, ServiceSpec, SliceSpec
from cilia.contracts.services import MAX_BACKENDS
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
from cilia.model.allocation.errors import NoCapacity
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of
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
