"""Allocates addresses and ports to the Services in one request, in two passes.

Requested and existing values are reserved first, so that automatic allocation cannot take a value
that another Service in the same request asks for.
"""

import zlib
from collections import defaultdict
from collections.abc import Mapping
from itertools import count
from socket import IPPROTO_TCP
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.redirects import ROW_SUFFIX, RedirectSpec
from cilia.contracts.service_objects import AnySpec, PoolSpec, ServiceSpec, SliceSpec
from cilia.contracts.services import NODE_PORTS, RESOLVER_ID, Service, ServicePort, ServiceType
from cilia.model.allocation import addresses, node_ipam, pools
from cilia.model.allocation.catalog import BalancerPool, pool_with, service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import BadObject, NoCapacity, ValueTaken
from cilia.model.allocation.index import assign
from cilia.model.allocation.pools import sharing_of
from cilia.model.allocation.records import IDS, NODES, Allocation, Claim
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span, family_of, ip_to_int

ID_SPAN: Final = Span(1, RESOLVER_ID - 1)
QUEUED_IDS: Final = Span(1 << 29, (1 << 30) - 1)
STABLE_IDS: Final = range(1 << 30, 1 << 31)
NODE_PORT_RANGE: Final = Span(NODE_PORTS[0], NODE_PORTS[-1])
HEALTH_FIELD: Final = "spec.healthCheckNodePort"
ADDRESS_FIELD: Final = "spec.redirectFrontend.addressMatcher.ip"


def allocate(draft: Draft, changed: Mapping[str, AnySpec | None], *, max_pending: int) -> Steps[None]:
    """Update the allocations for the changed objects. None marks a deleted object.

    Args:
        max_pending: Maximum number of pending Services that may get addresses in the same change.

    Raises:
        BadObject: An object's addresses or ports cannot be allocated.
    """
    for key, spec in changed.items():
        _release(draft, key, spec)
        yield
    for spec in changed.values():
        if isinstance(spec, PoolSpec):
            yield from pools.check_pool(draft, draft.pools[spec.name])
        elif isinstance(spec, ServiceSpec | SliceSpec):
            addresses.check_backends(draft, spec)
            yield
    specs = [spec for spec in changed.values() if isinstance(spec, ServiceSpec)]
    reserved = []
    for spec in sorted(specs, key=lambda spec: service_of(spec) not in draft.catalog.allocations):
        reserved.append((spec, *_reserve(draft, spec)))
        yield
    yield from pools.check_pools_in_use(draft)
    if not changed:
        max_pending = yield from _reallocate(draft, draft.catalog.on_nodes, max_pending)
    if (
        not changed
        or draft.pools != draft.catalog.pools
        or any(name in draft.catalog.public for name in draft.allocations)
    ):
        yield from _reallocate(draft, draft.catalog.pending, max_pending)
    for spec, service, cluster_ips in reserved:
        _allocate_remaining(draft, spec, service, cluster_ips)
        yield
    yield from check_redirects(draft, changed)
    for key, spec in changed.items():
        if key.startswith(f"{RedirectSpec.kind}/"):
            _allocate_redirect(draft, key.partition("/")[2] + ROW_SUFFIX, spec)


def _allocate_redirect(draft: Draft, name: str, spec: AnySpec | None) -> None:
    """Give a redirect policy a Service ID while it has an address."""
    needs_id = isinstance(spec, RedirectSpec) and bool(spec.address)
    if needs_id and not draft.allocation(name):
        draft.hold(name, Allocation(Service(_stable_id(draft, name), 0, ServiceType.CLUSTER_IP, (), ())))
    elif not needs_id and draft.allocation(name):
        draft.release(name)


def _release(draft: Draft, key: str, spec: AnySpec | None) -> None:
    kind, _, name = key.partition("/")
    if kind == ServiceSpec.kind:
        draft.release(name)
    elif kind == PoolSpec.kind:
        assign(draft.pools, name.removeprefix("/"), BalancerPool.of(spec) if isinstance(spec, PoolSpec) else None)
        if spec is None:
            draft.cursors = {cursor: at for cursor, at in draft.cursors.items() if not cursor.startswith(f"{key} ")}


def _reserve(draft: Draft, spec: ServiceSpec) -> tuple[Service, dict[int, str]]:
    held = draft.catalog.allocations.get(service_of(spec))
    previous = held.service if held else Service(_id_for(draft, spec), 0, spec.type, (), ())
    cluster_ips = addresses.reserve_cluster_ips(draft, spec, previous.cluster_ips)
    own_ports, health_port = reserve_ports(draft, spec, previous)
    addresses.reserve_external_ips(draft, spec)
    is_on_nodes = node_ipam.wants_nodes(spec, draft.networks.node_ipam)
    had = previous.exclusive_ips or pools.reclaimable_addresses(draft, spec)
    kept = [address for address in had if family_of(address) in cluster_ips]
    service = Service(
        id=previous.id,
        generation=zlib.crc32(
            msgspec.json.encode((previous.id, spec.ports, list(cluster_ips)))
        ),  # a hash, because a counter would repeat after an etcd restore
        type=spec.type,
        ports=own_ports,
        cluster_ips=tuple(filter(None, cluster_ips.values())),
        balancing=spec.balancing,
        external_ips=spec.external_ips,
        balancer_ips=() if is_on_nodes else pools.reserve_balancer_ips(draft, spec, kept),
        health_port=health_port,
        is_imported=spec.is_imported,
    )
    if is_on_nodes:  # before a pending Service can take its ports
        own = replace(service, balancer_ips=previous.balancer_ips or spec.former_ips)
        service = node_ipam.assign_node_addresses(draft, spec, own) if own.balancer_ips and own.cluster_ips else own
    draft.hold(service_of(spec), Allocation(service, sharing_of(spec)))
    return service, cluster_ips


def _allocate_remaining(draft: Draft, spec: ServiceSpec, service: Service, cluster_ips: Mapping[int, str]) -> None:
    given = tuple(each or addresses.allocate_cluster_ip(draft, spec, family) for family, each in cluster_ips.items())
    service = allocate_ports(draft, spec, replace(service, cluster_ips=given))
    _store(draft, service_of(spec), Allocation(_with_balancer_ips(draft, spec, service), sharing_of(spec)))


def _with_balancer_ips(draft: Draft, spec: ServiceSpec, service: Service) -> Service:
    if node_ipam.wants_nodes(spec, draft.networks.node_ipam):
        return node_ipam.assign_node_addresses(draft, spec, service)
    if service.is_on_nodes:  # the setting has changed
        service = replace(service, balancer_class="", balancer_ips=())
    return pools.allocate_balancer_ips(draft, spec, service)


def _store(draft: Draft, name: str, allocation: Allocation) -> None:
    draft.release(name)
    draft.hold(name, allocation)


def _reallocate(draft: Draft, services: Mapping[str, Allocation], budget: int) -> Steps[int]:
    """Update the LoadBalancer addresses of some Services. Return the rest of the budget of writes.

    Services that have an address go first, and then the oldest.
    """
    for name, held in sorted(services.items(), key=lambda each: (bool(each[1].service.pending), each[1].service.id)):
        if budget > 0 and name not in draft.allocations and (spec := draft.catalog.specs.get(name)):
            service = _with_balancer_ips(draft, spec, held.service)
            if service != held.service:
                _store(draft, name, replace(held, service=service))
                budget -= 1
            yield
    return budget


def _id_for(draft: Draft, spec: ServiceSpec) -> int:
    """Return the ID of a new Service.

    After etcd has lost data, Services are imported in another order. None of them must get an ID
    under which the nodes still have another Service. Services that need a LoadBalancer address
    have ascending IDs, because the IDs are the order in which they are served.
    """
    if not spec.is_imported:
        return _next_free_id(draft, IDS, ID_SPAN)
    if spec.type is ServiceType.LOAD_BALANCER and not pools.reclaimable_addresses(draft, spec):
        return _next_free_id(draft, f"{IDS} queued", QUEUED_IDS, zlib.crc32(spec.key.encode()) >> 4)
    return _stable_id(draft, service_of(spec))


def _stable_id(draft: Draft, name: str) -> int:
    """Return the first free ID from the hash of a name on."""
    first = STABLE_IDS[zlib.crc32(name.encode()) % len(STABLE_IDS)]
    return next(number for number in count(first) if not draft.holders(Claim(IDS, number)))


def _next_free_id(draft: Draft, cursor: str, span: Span, start: int = 0) -> int:
    number = draft.next_free(cursor, span, lambda number: Claim(IDS, number) not in draft.catalog.holders, start=start)
    assert number is not None, "no Service ID is free, although the limit on Services should prevent that"
    return number


# Allocates a Service's NodePorts, host ports and health check NodePort.


def reserve_ports(draft: Draft, spec: ServiceSpec, previous: Service) -> tuple[tuple[ServicePort, ...], int]:
    """Reserve requested and existing node ports; return the Service's ports and health check port.

    Raises:
        Taken: A port is reserved for the nodes, or another Service uses it.
    """
    requested = {spec.health_port, *(number for port in spec.ports for number in (port.node_port, port.host_port))}
    spare = [port for port in previous.ports if port.node_port not in requested] if _has_node_ports(spec) else []
    ports = _inherit_node_ports(list(spec.ports), spare)
    for index, port in enumerate(ports):
        if port.host_port in draft.networks.reserved_ports:
            reason = "is reserved for the nodes (setting reserved_ports)"
            raise ValueTaken(spec.key, f"spec.ports[{index}].hostPort", port.host_port, reason)
        for name in draft.catalog.on_nodes.keys() - {service_of(spec)} if port.host_port else ():
            theirs = held.service.ports if (held := draft.allocation(name)) and held.service.balancer_ips else ()
            if any((each.port, each.protocol) == (port.host_port, port.protocol) for each in theirs):
                reason = f"is a port of Service {name}, which has the nodes' addresses"
                raise ValueTaken(spec.key, f"spec.ports[{index}].hostPort", port.host_port, reason)
        for field, number in (("nodePort", port.node_port), ("hostPort", port.host_port)):
            if number:
                draft.claim(spec, f"spec.ports[{index}].{field}", Claim(NODES, number, port.protocol))
    kept = previous.health_port if _has_health_port(spec) and previous.health_port not in requested else 0
    if health_port := spec.health_port or kept:
        draft.claim(spec, HEALTH_FIELD, Claim(NODES, health_port, IPPROTO_TCP))
    return ports, health_port


def allocate_ports(draft: Draft, spec: ServiceSpec, service: Service) -> Service:
    """Allocate a Service's missing node ports. The protocols of one port share one node port.

    Raises:
        NoCapacity: The NodePort range is exhausted.
    """
    ports, given = list(service.ports), dict[int, int]()
    for index, port in enumerate(ports):
        if not port.node_port and _has_node_ports(spec):
            field = f"spec.ports[{index}].nodePort"
            given[port.port] = given.get(port.port) or _find_free_port(draft, spec, field)
            draft.claim(spec, field, Claim(NODES, given[port.port], port.protocol))
            ports[index] = replace(port, node_port=given[port.port])
    health_port = service.health_port or (_find_free_port(draft, spec, HEALTH_FIELD) if _has_health_port(spec) else 0)
    return replace(service, ports=tuple(ports), health_port=health_port)


def _inherit_node_ports(ports: list[ServicePort], spare: list[ServicePort]) -> tuple[ServicePort, ...]:
    """Copy node ports from the Service's previous ports, matched by name or else by port number."""
    for field in ("name", "port"):
        previous = {(getattr(port, field), port.protocol): port for port in spare}
        for index, port in enumerate(ports):
            if not port.node_port and (found := previous.pop((getattr(port, field), port.protocol), None)):
                ports[index] = replace(port, node_port=found.node_port)
                spare.remove(found)
    return tuple(ports)


def _has_node_ports(spec: ServiceSpec) -> bool:
    return spec.type is ServiceType.NODE_PORT or (spec.type is ServiceType.LOAD_BALANCER and spec.allocates_node_ports)


def _has_health_port(spec: ServiceSpec) -> bool:
    return spec.type is ServiceType.LOAD_BALANCER and spec.balancing.external_local


def _find_free_port(draft: Draft, spec: ServiceSpec, field: str) -> int:
    def is_free(number: int) -> bool:
        return not any(draft.holders(Claim(NODES, number, protocol)) for protocol in TRANSPORTS.values())

    number = draft.next_free(NODES, NODE_PORT_RANGE, is_free, start=len(NODE_PORTS) // 2)
    if number is None:
        raise NoCapacity(spec.key, field, f"{NODE_PORT_RANGE.first}-{NODE_PORT_RANGE.last}", "has no free port")
    return number


def check_redirects(draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[None]:
    """Check the policies of a change, after its Services have their addresses.

    This is necessary because each such policy captures traffic from the pods of all namespaces.

    Raises:
        BadObject: A policy may not use its address, or another policy has one of its ports.
    """
    specs = [spec for spec in changed.values() if isinstance(spec, RedirectSpec)]
    if not specs:
        return
    by_frontend = defaultdict[str, list[RedirectSpec]](list)
    for group in draft.catalog.redirects.groups.values():
        for key, spec in group.items():
            if key not in changed:
                by_frontend[spec.address or spec.row_name].append(spec)
        yield
    for spec in specs:
        if spec.address:
            _check_address(draft, spec)
        frontend = spec.address or spec.row_name
        for other in by_frontend[frontend]:
            if _share_port(spec, other):
                raise ValueTaken(spec.key, "spec.redirectFrontend", frontend, f"is already redirected by {other.key}")
        by_frontend[frontend].append(spec)
        yield


def _check_address(draft: Draft, spec: RedirectSpec) -> None:
    address = spec.address
    if holders := draft.holders(Claim(address)):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to Service {min(holders)}; use a serviceMatcher")
    if owner := draft.networks.owner_of(address):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to {owner}")
    if pool := pool_with(draft.pools.values(), address):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to LoadBalancer pool {pool.spec.name}")
    if not any(span.has(ip_to_int(address)) for span in draft.networks.redirectable):
        reason = "is outside the networks in the loadbalancer's setting redirect_networks"
        raise BadObject(spec.key, ADDRESS_FIELD, address, reason)


def _share_port(one: RedirectSpec, other: RedirectSpec) -> bool:
    ports = {(each.protocol, each.port) for each in one.ports}
    is_common = any((each.protocol, each.port) in ports for each in other.ports)
    return is_common or one.is_for_all_ports or other.is_for_all_ports
