"""Validates a change to Services or related objects, and computes its etcd writes. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from cilia.contracts.kinds import edition_of
from cilia.contracts.loadbalancer import MapForecast
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.model.allocation.allocator import allocate
from cilia.model.allocation.catalog import service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import NoCapacity, ObjectMissing
from cilia.model.allocation.networks import Networks
from cilia.model.shares import has_room
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.replica.origins import OtherOrigin
from services.loadbalancer.changes.admission import admit, admit_pod_pools
from services.loadbalancer.changes.warnings import find_cuts, warnings_of
from services.loadbalancer.config import Config
from services.loadbalancer.state.readers import gateway_object, to_row, with_age
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache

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
    for feature in cache.admissions:
        desired = yield from feature.complete(desired)
    changes = tuple(_change_of(cache, key, new, author) for key, new in desired.items())
    for feature in cache.admissions:
        orphans = yield from feature.find_orphans(desired)
        changes += tuple(_change_of(cache, key, None, owner) for key, owner in orphans.items())
        desired = {**desired, **dict.fromkeys(orphans)}
    _require_room(catalog.objects, [each.key for each in changes if each.action is ChangeAction.CREATED])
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


def _require_room(stored: Collection[str], created: Collection[str]) -> None:
    count = len(stored) + len(created)
    if not has_room(MAX_OBJECTS, stored, created):
        reason = f"objects would be stored; the limit per cluster is {MAX_OBJECTS:,}, and no namespace may use it up"
        raise NoCapacity("", "text", count, reason)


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
