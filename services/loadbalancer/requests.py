"""Handles requests to read or change Services and related objects, or a backend's state."""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.json import encode
from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts import loadbalancer
from cilia.contracts.history import PolicyRevision
from cilia.contracts.kinds import edition_of
from cilia.contracts.loadbalancer import (
    ApplyServices,
    DeleteServices,
    GetObjects,
    MarkBackend,
    ObjectsGot,
    ReportHealth,
    ServicesChanged,
)
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.origins import is_imported
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.services import BackendState, Service
from cilia.contracts.sharing import Offer, Sharing
from cilia.manifests.errors import BadPolicy
from cilia.model.allocation.catalog import Catalog, key_of, pool_with
from cilia.model.allocation.errors import ObjectMissing
from cilia.model.allocation.records import Mark
from cilia.model.balancing.parse import KINDS, parse_objects
from cilia.model.balancing.pod_criteria import spec_criteria
from cilia.model.label_filter import shared_label_filter
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Refused
from cilia.runtime.net.spans import family_of
from cilia.store.kvstore import OutOfSpace
from cilia.store.replica.editions import require_known_kinds
from cilia.store.replica.history import check_text
from cilia.store.replica.relabelling import read_relabelling, relabel_pods
from services.loadbalancer.changes.marks import evaluate_health, plan_override, plan_quarantines, targets_stale_node
from services.loadbalancer.changes.plan import OVERHEAD, plan_objects, require_enabled
from services.loadbalancer.changes.store import Store
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from services.loadbalancer.config import Config
from services.loadbalancer.informer import Informer
from services.loadbalancer.state.readers import to_row
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.candidates import NO_OVERRIDE, BackendCandidates

QUARANTINE: Final = encode(Mark(BackendState.QUARANTINED))
PAGE_BYTES: Final = 500_000
"""Size of a page of objects, well below the bus's limit for a message."""
SHORT_TEXT: Final = 4096
"""Maximum length of an input that is parsed inline, because waking a thread would take longer."""
MAX_UNMATCHED_PORTS: Final = 8
MAX_PORT_NAME_LENGTH: Final = 63


@dataclass(frozen=True, slots=True)
class Requests:
    """The request handlers that every replica serves."""

    config: Config
    informer: Informer
    store: Store

    @property
    def calls(self) -> Calls:
        """The request handlers by name, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **loadbalancer.LOADBALANCER_APPLY.handled_by(self.apply),
            **loadbalancer.LOADBALANCER_DELETE.handled_by(self.delete),
            **loadbalancer.LOADBALANCER_MARK.handled_by(self.override_backend),
            **loadbalancer.LOADBALANCER_GET.handled_by(self.get),
            **loadbalancer.LOADBALANCER_HEALTH.handled_by(self.report_health),
        }

    async def apply(self, request: ApplyServices) -> ServicesChanged:
        """Parse the objects in the request, and store them atomically."""
        cause = _build_cause("apply", request.author, request.message)
        warnings: list[str] = []
        read = partial(_parse_request, request, cause.applied_ns, warnings.append)
        objects = read() if len(request.text) <= SHORT_TEXT else await asyncio.to_thread(read)
        informer = self.informer
        require_enabled(informer.cache, objects)
        await require_known_kinds(informer.bus, informer.barrier, informer.cache.catalog.kinds, objects)
        if not (request.dry_run or informer.barrier.is_recovering):
            await self._prepare_pods(objects)
        cause = replace(cause, applied_ns=time.time_ns())
        planner = partial(plan_objects, self.config, objects, author=request.author, dry_run=request.dry_run)
        changed = await self.store.change(planner, cause, dry_run=request.dry_run, fence=request.fence)
        return replace(changed, warnings=(*warnings[:MAX_WARNINGS], *changed.warnings))

    async def _prepare_pods(self, objects: Mapping[str, ServiceObject]) -> None:
        """Give pods the labels by which Services select them, so that those keep their backends.

        Agents match the other kinds against all labels, and Kubernetes lists imported backends.
        """
        specs = (each.spec for each in objects.values() if isinstance(each.spec, ServiceSpec))
        if criteria := [each for spec in specs if not spec.is_imported for each in spec_criteria(spec)]:
            etcd, keys = self.informer.etcd, self.informer.keys
            rules = shared_label_filter((await read_relabelling(etcd, keys)).rules)
            await relabel_pods(self.informer.bus, etcd, keys, rules.select_criteria(criteria))

    async def delete(self, request: DeleteServices) -> ServicesChanged:
        """Delete objects atomically."""
        cause = _build_cause("delete", request.author, request.message)
        planner = partial(
            plan_objects, self.config, dict.fromkeys(request.keys), author=request.author, dry_run=request.dry_run
        )
        return await self.store.change(planner, cause, dry_run=request.dry_run, fence=request.fence)

    async def override_backend(self, request: MarkBackend) -> ServicesChanged:
        """Set a backend's state or weight."""
        check_text("backend", request.backend)
        words = ("mark", request.backend, request.state, "" if request.weight is None else f"weight {request.weight}")
        cause = _build_cause(" ".join(filter(None, words)), request.author, "")
        return await self.store.change(partial(plan_override, self.informer.keys, request), cause)

    async def get(self, request: GetObjects) -> ObjectsGot:
        """Return a Service with its slices, all pools, or a page of objects or of summaries."""
        with suppress(OutOfSpace):  # a full etcd accepts no changes, so the cache is current
            await self.informer.catch_up()
        async with self.informer.turn:
            catalog = self.informer.cache.catalog
            if request.sharing:
                return await run_sliced(_list_sharing(self.informer.cache, request))
            if request.kinds:
                return await run_sliced(_list_page(catalog, request))
            if not request.service:
                return replace(await run_sliced(_list_pools(catalog)), conditions=self.informer.cache.conditions)
            if redirect := catalog.address_redirects.get(request.service):
                return ObjectsGot((catalog.objects[redirect.key],))
            keys = (key_of(request.service), *sorted(catalog.slices[request.service]))
            if found := tuple(catalog.objects[key] for key in keys if key in catalog.objects):
                return ObjectsGot(found)
        raise ObjectMissing("", "service", request.service, "is not a known Service")

    async def report_health(self, report: ReportHealth) -> Empty:
        """Start and end quarantines. A checker repeats its report until the table reflects it."""
        informer = self.informer
        async with informer.turn:
            begun, ended = await run_sliced(evaluate_health(informer.keys, report, informer.cache))
        if ended:
            await informer.etcd.delete_many(ended)
        if begun and targets_stale_node(report, informer.cache):
            # Serialise these, or two reports could each rely on the backend that the other fails.
            planner = partial(plan_quarantines, informer.keys, report, informer.etcd.limits.group.operations - OVERHEAD)
            await self.store.change(planner, _build_cause("", "", ""))
        elif begun:
            await informer.etcd.put_many((key, QUARANTINE) for key in begun)
        return Empty()


def _build_cause(call: str, author: str, message: str) -> PolicyRevision:
    check_text("author", author)
    check_text("message", message)
    return PolicyRevision(author, time.time_ns(), call, (), message)


def _parse_request(request: ApplyServices, now_ns: int, warn: Callable[[str], None]) -> Mapping[str, ServiceObject]:
    check_text("source", request.source)
    try:
        objects = parse_objects(
            request.text, request.source, request.namespace, is_imported=is_imported(request.author), warn=warn
        )
    except BadPolicy as error:
        raise Refused(Problem(ProblemCode.INVALID, str(error), error.path, error.value)) from error
    if not objects:
        raise Refused(Problem(ProblemCode.INVALID, f"{request.source or 'the input'} contains no object", "text"))
    return {each.spec.key: replace(each, author=request.author, applied_ns=now_ns) for each in objects}


def _list_pools(catalog: Catalog) -> Steps[ObjectsGot]:
    used = dict.fromkeys(sorted(catalog.pools), 0)
    services = (held.service for held in catalog.public.values())
    for address in {address for each in services for address in each.balancer_ips + each.external_ips}:
        if pool := pool_with(catalog.pools.values(), address):
            used[pool.spec.name] += 1
        yield
    return ObjectsGot(tuple(catalog.objects[catalog.pools[name].spec.key] for name in used), used)


def _list_sharing(cache: Cache, request: GetObjects) -> Steps[ObjectsGot]:
    rosters, page, size = cache.tables.rosters, dict[str, Sharing](), 0
    for name in (request.service,) if request.service else sorted(rosters):
        if name > request.after and name in rosters:
            summary = yield from summarise(cache, rosters[name])
            size += len(name) + len(encode(summary))
            if page and size > PAGE_BYTES:
                return ObjectsGot((), has_more=True, sharing=page)
            page[name] = summary
            yield
    return ObjectsGot((), has_more=False, sharing=page)


def _list_page(catalog: Catalog, request: GetObjects) -> Steps[ObjectsGot]:
    for kind in request.kinds:
        if kind not in KINDS:
            raise ObjectMissing("", "kinds", kind, f"is not one of {', '.join(KINDS)}")
    prefixes, page, size = tuple(f"{kind}/" for kind in request.kinds), dict[str, ServiceObject](), 0
    keys = sorted(key for key in catalog.objects if key > request.after and key.startswith(prefixes))
    for key in keys:
        size += len(encode(catalog.objects[key]))
        if page and size > PAGE_BYTES:
            break
        page[key] = catalog.objects[key]
        yield
    documents = {key: to_row(each) for key, each in page.items() if edition_of(key)}
    objects = tuple(each for key, each in page.items() if key not in documents)
    return ObjectsGot(objects, has_more=len(page) < len(keys), documents=documents)


@dataclass(slots=True)
class _Tally:
    """An :class:`Offer` while it is being counted."""

    ports: set[tuple[str, int]] = field(default_factory=set)
    families: set[int] = field(default_factory=set)
    states: Counter[str] = field(default_factory=Counter)
    serving: int = 0
    marked: int = 0
    left_out: int = 0

    def offer(self, service: Service) -> Offer:
        """Return the result. Its size is bounded, because a remote cluster chooses the ports."""
        matched = self.ports & {(port.name, port.protocol) for port in service.ports}
        unmatched = sorted(self.ports - matched)[:MAX_UNMATCHED_PORTS]
        ports = (*sorted(matched), *((name[:MAX_PORT_NAME_LENGTH], protocol) for name, protocol in unmatched))
        return Offer(ports, tuple(sorted(self.families)), dict(self.states), self.serving, self.marked, self.left_out)


def summarise(cache: Cache, candidates: BackendCandidates) -> Steps[Sharing]:
    """Compare what remote clusters share for a Service with its rows in the backends table."""
    tallies, marks = defaultdict[str, _Tally](_Tally), cache.catalog.marks[candidates.name]
    for (cluster, address), shared in cache.remotes.backends[candidates.name].items():
        tallies[cluster].ports.update((name, protocol) for name, protocol, port in shared.ports if port)
        tallies[cluster].families.add(family_of(address))
        yield
    for address, members in candidates.members.items():
        for member in members:
            if member.cluster and candidates.queues and not candidates.queues.is_within_limit(member):
                tallies[member.cluster].left_out += 1
        for key, member in candidates.at(address).items():
            row, tally = cache.tables.backends[key], tallies[member.cluster]
            mark, _ = marks.get(member.tag, (NO_OVERRIDE, 0))
            tally.states[row.state] += 1
            tally.serving += row.state is BackendState.ACTIVE and row.weight > 0
            tally.marked += mark.state is not BackendState.ACTIVE or mark.weight == 0
        yield
    local = tallies.pop("", _Tally())
    offers = {cluster: tally.offer(candidates.service) for cluster, tally in tallies.items()}
    return Sharing(candidates.service, local.states.total(), local.serving, offers)
