"""Warns about Services and related objects that are valid but may be mistakes. No I/O."""

from collections.abc import Iterable, Iterator
from typing import Final

from cilia.contracts.labels import DEFAULT_SOURCE, Label
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.services import NODE_CLASS, Affinity, Service
from cilia.model.allocation.catalog import key_of, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.balancing.annotations import GLOBAL, NODE_SELECTOR
from cilia.model.balancing.warnings import object_warnings
from cilia.model.label_filter import read_label_filter
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.derivation import FROZEN
from services.loadbalancer.tables.dns_capture import capture_condition, capturing_addresses
from services.loadbalancer.tables.members import remote_members, target_of
from services.loadbalancer.tables.redirects import describe_unmatched

MAX_WARNINGS: Final = 20
_FILTER: Final = read_label_filter(())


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
    labels = frozenset(Label(DEFAULT_SOURCE, *each) for each in spec.selector.items())
    text = f"spec.selector selects no pod in namespace {spec.namespace}"
    if dropped := labels - _FILTER.identity_labels(labels):
        text += f": identities do not include the label {min(dropped).key}; list such pods in an EndpointSlice"
    elif service.balancing.is_global:
        shared = cache.remotes.backends[service_of(spec)].items()
        if any(any(remote_members(service, cluster, backend)) for (cluster, _), backend in shared):
            return
        text += f", and the Service has no remote backend yet; 'cilia service get {service_of(spec)}' shows why"
    yield text
