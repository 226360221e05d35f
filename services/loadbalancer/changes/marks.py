"""Computes the etcd writes that override a backend's state or weight. No I/O.

Users and health checks set these overrides, which the code calls *marks*. This module also finds
the overrides that are no longer needed.
"""

from collections.abc import Collection
from contextlib import suppress

from cilia.contracts.loadbalancer import MarkBackend, ReportHealth
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.services import BackendKey, BackendState
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.errors import BadObject, ObjectMissing
from cilia.model.allocation.records import Mark
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of, int_to_ip, ip_to_int
from services.loadbalancer.changes.plan import Plan
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.candidates import NO_OVERRIDE
from services.loadbalancer.tables.members import SEVERITY


def plan_override(keys: LoadBalancerKeys, request: MarkBackend, cache: Cache) -> Steps[Plan]:
    """Plan a user's override of a backend. For a selected pod, it applies to both IP families.

    Raises:
        BadObject: The backend does not exist, or the weight is out of range.
    """
    name, key, wanted = request.service, key_of(request.service), request.backend
    if name not in cache.tables.rosters:
        raise ObjectMissing("", "service", name, "is not a known Service")
    if not 0 <= (request.weight or 0) <= 0xFFFF:
        raise BadObject(key, "weight", request.weight, "is not in the range 0 to 65535")
    with suppress(ValueError):
        wanted = int_to_ip(ip_to_int(wanted))
    members = [each for each in cache.tables.rosters[name] if wanted and wanted in (each.listed.address, each.pod_name)]
    if not members:
        raise ObjectMissing(key, "backend", request.backend, "is not one of this Service's backends")
    writes, warnings = {}, set()
    for member in members:
        old, _ = cache.catalog.marks[name].get(member.tag, (NO_OVERRIDE, 0))
        new = Mark(request.state or old.state, old.weight if request.weight is None else request.weight)
        if new.weight == member.listed.weight:
            new = Mark(new.state)
        if new != old:
            writes[keys.mark(name, member.tag)] = None if new == NO_OVERRIDE else new
        if request.state and SEVERITY(member.listed.state) > SEVERITY(request.state):
            warnings.add(
                f"{key}: {wanted} stays {member.listed.state}, "
                "because the pod or object that defines this backend gives it that state"
            )
        yield
    document = cache.catalog.objects[key].document
    change = PolicyChange(key, ChangeAction.CHANGED if writes else ChangeAction.UNCHANGED, document, document)
    return Plan(writes, cache.head.cursors, (change,), warnings=tuple(sorted(warnings)))


def evaluate_health(keys: LoadBalancerKeys, report: ReportHealth, cache: Cache) -> Steps[tuple[list[str], list[str]]]:
    """Return the etcd keys of the quarantines that a health report starts, and of those it ends.

    Only reports from a backend's assigned checker count. A checker that substitutes for a stale
    node may be blocked by policy, so it cannot quarantine a Service's last active backend.
    """
    begun, ended = dict[BackendKey, str](), dict[BackendKey, str]()
    for found, reported in ((begun, report.failing), (ended, report.passing)):
        for key in reported:
            yield
            row = cache.tables.backends.get(key)
            if row is None or row.checker != report.node or (row.state is BackendState.QUARANTINED) is (found is begun):
                continue
            if found is ended or row.node not in cache.topology.stale or _has_other_backends(cache, key, begun):
                found[key] = keys.mark(key.service, cache.tables.rosters[key.service].at(key.address)[key].health_tag)
    return list(begun.values()), list(ended.values())


def targets_stale_node(report: ReportHealth, cache: Cache) -> bool:
    """Return True if a report would quarantine a backend of a stale node."""
    rows = map(cache.tables.backends.get, report.failing)
    return any(row and row.checker == report.node and row.node in cache.topology.stale for row in rows)


def plan_quarantines(keys: LoadBalancerKeys, report: ReportHealth, limit: int, cache: Cache) -> Steps[Plan]:
    """Plan up to ``limit`` of the quarantines that a health report starts."""
    begun, _ = yield from evaluate_health(keys, report, cache)
    return Plan(dict.fromkeys(begun[:limit], Mark(BackendState.QUARANTINED)), cache.head.cursors, ())


def find_orphans(keys: LoadBalancerKeys, cache: Cache) -> Steps[dict[str, int]]:
    """Return the keys of the marks whose backends are gone, with the revisions that wrote them."""
    orphans: dict[str, int] = {}
    for name in cache.tables.suspects.keys() - cache.tables.frozen:
        tags = cache.tables.rosters[name].override_tags() if name in cache.tables.rosters else set()
        found = {keys.mark(name, tag): at for tag, (_, at) in cache.catalog.marks[name].items() if tag not in tags}
        if not found:
            del cache.tables.suspects[name]
        orphans |= found
        yield
    return orphans


def _has_other_backends(cache: Cache, key: BackendKey, failing: Collection[BackendKey]) -> bool:
    roster = cache.tables.rosters[key.service]
    others = (each for at in roster.members if family_of(at) == family_of(key.address) for each in roster.at(at))
    rows = (cache.tables.backends[each] for each in others if each != key and each not in failing)
    return any(row.state is BackendState.ACTIVE and row.weight and not row.cluster for row in rows)
