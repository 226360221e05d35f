"""Warns about changes that are valid but may be mistakes, or that cut connections. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Final, NamedTuple

from cilia.client.formatting import count
from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.services import NODE_CLASS, Affinity, Service
from cilia.model.allocation.capture import describe_ungranted, find_ungranted
from cilia.model.allocation.catalog import key_of, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.balancing.annotations import GLOBAL, NODE_SELECTOR
from cilia.model.balancing.warnings import object_warnings
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of
from cilia.runtime.text.lists import join_few
from services.loadbalancer.changes.admission import slices_after
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.derivation import FROZEN
from services.loadbalancer.tables.dns_capture import capture_condition, capturing_addresses
from services.loadbalancer.tables.members import Member, members_of, remote_members, target_of
from services.loadbalancer.tables.redirects import describe_unmatched, resolve_redirect

MAX_WARNINGS: Final = 20


def warnings_of(cache: Cache, draft: Draft, objects: Iterable[ServiceObject]) -> Steps[tuple[str, ...]]:
    """Return up to MAX_WARNINGS warnings about the state of the objects after the change."""
    frozen = sorted(cache.tables.frozen.difference(draft.allocations))
    found = [f"{key_of(name)}: {FROZEN.pending}" for name in frozen[:MAX_WARNINGS]]
    for each in objects:
        spec = each.spec
        if not spec.is_imported:  # the importer reports these as Kubernetes Events
            found += object_warnings(each)
        if isinstance(spec, ServiceSpec | SliceSpec):
            found += (f"{spec.key}: {text}" for text in _object_warnings(cache, draft, spec))
        if isinstance(spec, RedirectSpec) and spec.service:
            held = draft.allocation(spec.row_name)
            if unmatched := describe_unmatched(spec, held.service if held else None):
                found.append(f"{spec.key}: {unmatched}")
        if len(found) > MAX_WARNINGS:
            return (*found[:MAX_WARNINGS], "further warnings are omitted")
        yield
    return tuple(found)


def _object_warnings(cache: Cache, draft: Draft, spec: ServiceSpec | SliceSpec) -> Iterator[str]:
    held = draft.allocation(service_of(spec))
    if held is None:
        yield f"there is no Service {service_of(spec)} yet"
        return
    service, families = held.service, set(map(family_of, held.service.cluster_ips)) or {4, 6}
    for family in {family_of(each.address) for each in spec.backends} - families:
        yield f"its IPv{family} backends are not used: the Service has no IPv{family} address"
    if isinstance(spec, SliceSpec):
        for name in sorted(spec.ports.keys() - {port.name for port in service.ports}):
            yield f"the Service has no port named {name!r}"
        return
    if spec.node_selector and not service.is_on_nodes:
        yield f"the annotation {NODE_SELECTOR} has no effect without loadBalancerClass: {NODE_CLASS}"
    if service.pending:
        yield f"the Service is pending: {service.pending}"
    if ungranted := find_ungranted(spec, draft.pools.values(), cache.tables.guard.listed):
        yield describe_ungranted(ungranted)
    if cache.tables.name_policies and (capturing := capturing_addresses(service, draft.pools.values())):
        yield capture_condition(service, capturing).message
    choices = service.balancing
    if not choices.is_global and (choices.clusters or choices.cluster_affinity is not Affinity.NONE):
        yield f"the Service uses no remote-cluster backends, because it lacks the annotation {GLOBAL}: 'true'"
    if previous := cache.tables.services.get(service_of(spec)):
        for address in sorted(
            {*previous.cluster_ips, *previous.balancer_ips} - {*service.cluster_ips, *service.balancer_ips}
        ):
            yield f"this change releases the address {address}"
    if spec.selector and not spec.is_imported:
        yield from _selector_warnings(cache, spec, service)


def _selector_warnings(cache: Cache, spec: ServiceSpec, service: Service) -> Iterator[str]:
    if any(cache.pods.selected_by(spec)):
        for port in spec.ports:
            if not any(target_of(port, pod) for pod, _ in cache.pods.selected_by(spec)):
                yield f"no selected pod has a port named {port.target!r}"
        return
    text = f"spec.selector selects no pod in namespace {spec.namespace}"
    if service.balancing.is_global:
        shared = cache.remotes.backends[service_of(spec)].items()
        if any(any(remote_members(service, cluster, backend)) for (cluster, _), backend in shared):
            return
        text += f", and the Service has no remote backend yet; 'cilia service get {service_of(spec)}' shows why"
    yield text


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
