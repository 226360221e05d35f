"""Validates a change to Services or related objects, and computes its etcd writes. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.client.formatting import count
from cilia.contracts.kinds import edition_of
from cilia.contracts.loadbalancer import MapForecast
from cilia.contracts.origins import is_imported
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, ServiceObject, ServiceSpec
from cilia.contracts.services import Service
from cilia.contracts.tables import Pool
from cilia.model.allocation.allocator import allocate
from cilia.model.allocation.catalog import key_of, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import NoCapacity, ObjectMissing, ValueTaken
from cilia.model.allocation.index import assign
from cilia.model.allocation.networks import Networks
from cilia.model.allocation.pod_pools import PoolConflict
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span, ip_to_int
from cilia.runtime.text.lists import join_few
from cilia.store.replica.origins import OtherOrigin
from services.loadbalancer.changes.admission import admit, slices_after
from services.loadbalancer.changes.warnings import MAX_WARNINGS, warnings_of
from services.loadbalancer.config import Config
from services.loadbalancer.state.readers import gateway_object, to_row, with_age
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.members import Member, members_of, remote_members
from services.loadbalancer.tables.redirects import resolve_redirect

MAX_OBJECTS: Final = 131_072
"""Maximum total number of objects that the loadbalancer component stores."""
MAX_SERVED: Final = 500
"""Maximum number of pending Services that get their addresses in one transaction."""
OVERHEAD: Final = 2
"""Operations that a transaction needs besides its plan: the head record and the history entry."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A change that is ready to be stored.

    Attributes:
        writes: The new value of each etcd key; None deletes the key.
        changes: The effect on each object, with its old and new documents.
    """

    writes: Mapping[str, Struct | None]
    cursors: dict[str, int]
    changes: tuple[PolicyChange, ...]
    forecast: tuple[MapForecast, ...] = ()
    warnings: tuple[str, ...] = ()


def require_enabled(cache: Cache, keys: Collection[str]) -> None:
    """Raise BadObject if a request would store an object of a feature that is off."""
    for feature in cache.admissions:
        feature.require_enabled(keys)


def plan_objects(
    config: Config,
    desired: Mapping[str, ServiceObject | None],
    cache: Cache,
    *,
    author: str = "",
    dry_run: bool = False,
) -> Steps[Plan]:
    """Plan to store or delete (None) objects, and to give free addresses to pending Services.

    Args:
        dry_run: Also warn about the open connections that the change cuts.

    Raises:
        BadObject: An object cannot be applied or deleted in this cluster.
        OtherOrigin: A user tried to change a Kubernetes object, or the reverse.
    """
    catalog, keys = cache.catalog, LoadBalancerKeys(config.cluster)
    desired = {key: new and _aged(new, catalog.objects.get(key)) for key, new in desired.items()}
    changes = tuple(_change_of(cache, key, new, author) for key, new in desired.items())
    for feature in cache.admissions:
        orphans = yield from feature.find_orphans(desired)
        changes += tuple(_change_of(cache, key, None, owner) for key, owner in orphans.items())
        desired = {**desired, **dict.fromkeys(orphans)}
    created = sum(each.action is ChangeAction.CREATED for each in changes)
    if created and (count := len(catalog.objects) + created) > MAX_OBJECTS:
        raise NoCapacity("", "text", count, f"objects would be stored; the limit per cluster is {MAX_OBJECTS:,}")
    changed = {each.key: desired[each.key] for each in changes if each.action is not ChangeAction.UNCHANGED}
    specs = {key: new.spec if new else None for key, new in changed.items()}
    networks = Networks(config.networks, cache.pod_pools, cache.topology.node_at)
    draft = Draft(catalog, networks, cache.head.cursors, candidates=cache.candidates)
    yield from allocate(
        draft, specs, max_pending=min(config.etcd.max_txn_ops - OVERHEAD - 2 * len(changed), MAX_SERVED)
    )
    for feature in cache.admissions:
        yield from feature.check_addresses(draft, specs)
    forecast = yield from admit(cache, draft, specs)
    warnings = yield from admit_pod_pools(cache, draft, specs)
    warnings += yield from warnings_of(cache, draft, [each for each in desired.values() if each])
    for feature in cache.admissions:
        warnings += yield from feature.admit(desired, author)
    if dry_run:
        warnings += yield from find_cuts(cache, draft, specs)
    writes: dict[str, Struct | None] = {
        keys.stored_object("loadbalancer", key): to_row(new) if new and edition_of(key) else new
        for key, new in changed.items()
    }
    writes |= {keys.allocations + name: new for name, new in draft.allocations.items()}
    return Plan(writes, draft.cursors, changes, forecast, warnings)


def _aged(new: ServiceObject, old: ServiceObject | None) -> ServiceObject:
    """Keep the creation time across edits, because the oldest route wins a conflict."""
    if old and (spec := gateway_object(old)):
        return with_age(new, spec.generation + (new.document != old.document), spec.created_seconds)
    return with_age(new, 1, new.applied_ns // 10**9)


def _change_of(cache: Cache, key: str, new: ServiceObject | None, author: str) -> PolicyChange:
    catalog = cache.catalog
    old = catalog.objects.get(key)
    if old and is_imported(old.author) != is_imported(author):
        raise OtherOrigin(key, old.author)
    if old:
        for feature in cache.admissions:
            feature.check_author(old, new, author)
    before, is_there = old.document if old else "", old is not None or key in catalog.damaged
    if new is None:
        if not is_there:
            raise ObjectMissing("", "keys", key, "is not stored; nothing was deleted")
        return PolicyChange(key, ChangeAction.DELETED, before)
    is_allocated = not isinstance(new.spec, ServiceSpec) or service_of(new.spec) in catalog.allocations
    if isinstance(new.spec, RedirectSpec) and new.spec.address:
        is_allocated = new.spec.row_name in catalog.allocations
    if old and is_allocated and (old.spec, before) == (new.spec, new.document):
        return PolicyChange(key, ChangeAction.UNCHANGED, before, before)
    return PolicyChange(key, ChangeAction.CHANGED if is_there else ChangeAction.CREATED, before, new.document)


class _Ends(NamedTuple):
    """The frontends and backends of a Service and its redirects, as text."""

    frontends: set[str]
    backends: set[str]


def find_cuts(cache: Cache, draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[tuple[str, ...]]:
    """Return warnings about the frontends and backends that a change removes.

    A flow continues while its frontend exists, and while its backend belongs to any port or
    redirect of the Service (``keeps_flows()`` in bpf/lib/lb). Traffic policies and backend states
    do not matter.
    """
    catalog, slices, found = cache.catalog, slices_after(cache.catalog, changed), list[str]()
    replaced = (catalog.objects[key].spec for key in changed if key in catalog.objects)
    redirected = {each.row_name for each in replaced if isinstance(each, RedirectSpec)}
    written = [each for each in changed.values() if isinstance(each, RedirectSpec)]
    for name in sorted({*draft.allocations, *slices, *redirected} & catalog.allocations.keys()):
        redirects, new = catalog.redirects[name], _Ends(set(), set())
        old = yield from _ends_of(
            cache, catalog.allocations[name].service, cache.tables.rosters.get(name, ()), redirects.values()
        )
        if held := draft.allocation(name):
            members: Iterable[Member] = ()
            if isinstance(spec := changed.get(key_of(name), catalog.specs.get(name)), ServiceSpec):
                parts = slices.get(name, catalog.slices[name]).values()
                members = chain(members_of(spec, held.service, parts, cache.pods), _shared(cache, name, held.service))
            kept = [each for key, each in redirects.items() if key not in changed]
            new = yield from _ends_of(
                cache, held.service, members, kept + [each for each in written if each.row_name == name]
            )
        found += _describe(name, old, new)
        if len(found) > MAX_WARNINGS:
            return (*found[:MAX_WARNINGS], "further connections that the change would cut are omitted")
        yield
    return tuple(found)


def _shared(cache: Cache, name: str, service: Service) -> Iterator[Member]:
    for (cluster, _), backend in cache.remotes.backends[name].items():
        yield from remote_members(service, cluster, backend)


def _ends_of(
    cache: Cache, service: Service, members: Iterable[Member], redirects: Iterable[RedirectSpec]
) -> Steps[_Ends]:
    ends = _Ends(set(), set())
    for port in service.ports if service.cluster_ips else ():
        addresses = service.cluster_ips + service.balancer_ips + service.external_ips
        ends.frontends.update(_format(each, port.port, port.protocol) for each in addresses)
        ends.frontends.update(_format("*", each, port.protocol) for each in (port.node_port, port.host_port) if each)
    for member in members:
        targets = zip(service.ports, member.ports, strict=True)
        ends.backends.update(
            _format(member.listed.address, target, port.protocol) for port, target in targets if target
        )
        yield
    for spec in redirects:
        ports, addresses = (
            resolve_redirect(spec, service).ports,
            (spec.address,) if spec.address else service.cluster_ips,
        )
        ends.frontends.update(_format(each, port.port, port.protocol) for each in addresses for port in ports)
        for pod, _ in cache.pods.matching(spec.namespace, spec.selector):
            own = (pod.ipv6 if ":" in each else pod.ipv4 for each in addresses)
            ends.backends.update(_format(each, port.target, port.protocol) for each in own if each for port in ports)
            yield
    return ends


def _describe(name: str, old: _Ends, new: _Ends) -> Iterator[str]:
    frontends = old.frontends - new.frontends if old.backends else set()
    backends = old.backends - new.backends if old.frontends & new.frontends else set()
    for noun, gone in (("frontend", frontends), ("backend", backends)):
        if gone:
            yield f"the change would cut any open connections to {count(len(gone), noun)} of {name}: {join_few(sorted(gone))}"


def _format(address: str, port: int, protocol: int) -> str:
    host = f"[{address}]" if ":" in address else address
    return f"{host}:{port}/{protocol_name(protocol)}"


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
