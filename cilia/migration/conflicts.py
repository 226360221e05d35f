"""Runs the loadbalancer component's allocator, to find the objects that it would refuse."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, PoolSpec, ServiceObject, ServiceSpec
from cilia.contracts.services import NODE_CLASS, ServiceType
from cilia.contracts.tables import Pool
from cilia.manifests.documents import Field
from cilia.migration.fields import is_object, list_at, text_at
from cilia.migration.parsed import parse_valid
from cilia.migration.services import list_services
from cilia.migration.workloads import Workloads, configured_pools, node_addresses, settings_in
from cilia.model.allocation.allocator import allocate
from cilia.model.allocation.catalog import Catalog, pool_with
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.entry_counts import MAPS, check_capacity, required_entries
from cilia.model.allocation.errors import BadObject, NoCapacity
from cilia.model.allocation.networks import ALL_NETWORKS, RESERVED_PORTS, Networks, NetworkSettings, PodPool
from cilia.model.allocation.node_ipam import describe_taken_port
from cilia.model.allocation.pod_pools import AddressSpace, PoolConflict
from cilia.model.balancing.parse import parse_object
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.net.spans import Span, family_of, int_to_ip, ip_to_int

_PLACEHOLDERS: Final = {4: ip_to_int("255.0.0.0"), 6: ip_to_int("100::")}
"""Reserved addresses that stand for the ClusterIPs which the API server would assign."""


def find_conflicts(
    objects: Sequence[Field], values: Mapping[str, Any], workloads: Workloads
) -> Iterator[tuple[Field, str]]:
    """Yield each pool, Service and redirect that would be refused, with the reason."""
    nodes, pools, ranges = node_addresses(objects), configured_pools(values), dict(_service_networks(objects))
    yield from _add_pod_pools(objects, pools, nodes)
    pods = {name: PodPool.of(pool) for name, pool in pools.items()}
    for cidr, at in ranges.items():
        for name in (name for name, pool in pods.items() if pool.overlaps(Span.of(cidr))):
            yield at, f"pod pool {name} overlaps the ClusterIP range {cidr}; change the pool, or pass --pod-network"
    redirectable = tuple(settings_in(values, "loadbalancer").get("redirect_networks", ALL_NETWORKS))
    settings = NetworkSettings(kubernetes_networks=tuple(ranges), redirect_networks=redirectable)
    has_node_ipam, uses_nodes = "nodeIPAM" in values, values.get("defaultLBServiceIPAM") == "nodeipam"
    networks = Networks(settings, pods, lambda address: nodes.get(address, ""))
    catalog, cursors, sources = Catalog(), dict[str, int](), dict[str, Field]()
    # Services that have or request an address go first, so that no other one is given it.
    services = sorted(list_services(objects), key=lambda each: (not each[1].former_ips, not each[1].balancer_ips))
    ordered = [*_specs_of(objects, PoolSpec.kind), *services, *_specs_of(objects, RedirectSpec.kind)]
    for number, (at, given) in enumerate(ordered):
        spec = _complete(given, catalog, number) if isinstance(given, ServiceSpec) else given
        if uses_nodes and isinstance(spec, ServiceSpec) and spec.type is ServiceType.LOAD_BALANCER:
            spec = replace(spec, balancer_class=spec.balancer_class or NODE_CLASS)
        draft = Draft(catalog, networks, cursors)
        try:
            run_sync(allocate(draft, {spec.key: spec}, max_pending=0))
        except BadObject as error:
            yield at, error.without_key
            continue
        cursors, sources[spec.key] = draft.cursors, at
        catalog.set_object(spec.key, ServiceObject(spec, ""))
        for name, allocation in draft.allocations.items():
            catalog.set_allocation(name, allocation)
    of_nodes = Draft(catalog, Networks(NetworkSettings(reserved_ports=RESERVED_PORTS), {}, networks.node_at), {})
    for service in map(catalog.specs.__getitem__, catalog.on_nodes if has_node_ipam else ()):
        if problem := describe_taken_port(of_nodes, service):
            yield sources[service.key], f"it gets no node address: {problem}"
    yield from ((sources[key], reason) for key, reason in _check_maps(catalog, workloads))


def _specs_of(objects: Sequence[Field], kind: str) -> list[tuple[Field, AnySpec]]:
    return [(at, each.spec) for at, each in parse_valid(objects, (kind,), parse_object)]


def _service_networks(objects: Sequence[Field]) -> Iterator[tuple[str, Field]]:
    for at in objects:
        for each in list_at(at, "spec", "cidrs") if is_object(at, "ServiceCIDR") else ():
            with suppress(ValueError):  # the API server refuses it
                yield str(ip_network(text_at(each))), at


def _add_pod_pools(
    objects: Sequence[Field], pools: dict[str, Pool], nodes: Mapping[str, str]
) -> Iterator[tuple[Field, str]]:
    space = AddressSpace(pools, lambda: ((node, Span.of(address)) for address, node in nodes.items()), ())
    for at, spec in _specs_of(objects, PodPoolSpec.kind):
        if isinstance(spec, PodPoolSpec):
            try:
                pools.update({key: row for key, row in space.changes_for(spec.name, spec).items() if row})
            except PoolConflict as conflict:
                yield at, str(conflict)


def _complete(spec: ServiceSpec, catalog: Catalog, number: int) -> ServiceSpec:
    """Add ClusterIPs, and drop requests outside of all pools, as Cilium does."""
    public = (*spec.external_ips, *spec.balancer_ips)
    families = dict.fromkeys((*spec.families, *map(family_of, public)) or (4,))
    assigned = tuple(int_to_ip(_PLACEHOLDERS[family] + number) for family in families)
    requested = (each for each in spec.balancer_ips if spec.balancer_class or pool_with(catalog.pools.values(), each))
    return replace(spec, cluster_ips=spec.cluster_ips or assigned, balancer_ips=tuple(requested), is_imported=True)


def _check_maps(catalog: Catalog, workloads: Workloads) -> Iterator[tuple[str, str]]:
    """Yield the key of the largest Service and the reason, for each map that is too small."""
    demands = {}
    for name, spec in catalog.specs.items():
        service = catalog.allocations[name].service
        backends = len(workloads.select(spec.namespace, spec.selector)) * len(service.cluster_ips)
        demands[name] = required_entries(service, backends * len(spec.ports))
    for index, layout in enumerate(MAPS):
        try:
            check_capacity(layout, index, sum(each[index] for each in demands.values()), demands, {})
        except NoCapacity as error:
            yield error.key, error.without_key
