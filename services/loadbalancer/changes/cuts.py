"""Predicts which open connections a change of Services or redirects cuts. No I/O.

A flow continues while its frontend exists, and while its backend belongs to any port or redirect of
the Service (``keeps_flows()`` in bpf/lib/lb). Traffic policies and backend states do not matter.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import NamedTuple

from cilia.client.formatting import count, join_few
from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, ServiceSpec
from cilia.contracts.services import Service
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.draft import Draft
from cilia.runtime.concurrency.time_slice import Steps
from services.loadbalancer.changes.admission import slices_after
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.members import Member, members_of, remote_members
from services.loadbalancer.tables.redirects import resolve_redirect


class _Ends(NamedTuple):
    """The frontends and backends of a Service and its redirects, as text."""

    frontends: set[str]
    backends: set[str]


def find_cuts(cache: Cache, draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[tuple[str, ...]]:
    """Return warnings about the frontends and backends that a change removes."""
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
