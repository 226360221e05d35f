"""Computes the prefixes that this node should advertise over BGP. No I/O."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from ipaddress import ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.announcements import Attributes, Export, selects
from cilia.contracts.services import BackendState, Service
from cilia.kernel.bird.config import STANDBY, RouteClass
from cilia.runtime.net.spans import family_of
from services.agent.core.balancer.directory import ServiceView

GRACEFUL_SHUTDOWN: Final = (65535, 0)
"""The community of RFC 8326."""


class DrainState(Enum):
    """Progress of the node's drain."""

    NONE = auto()
    WARNING = auto()
    DONE = auto()


class PrefixAdvert(NamedTuple):
    """One reason to advertise a prefix to the peers of one peer config."""

    prefix: str
    peer_config: str
    attributes: Attributes
    is_aggregate: bool = False
    is_leaving: bool = False


class EgressRoute(NamedTuple):
    """A floating egress address that this node can serve."""

    address: str
    labels: dict[str, str]
    """The labels of the egress gateway policy."""
    rank: int = 0
    """Number of gateways that routers should prefer to this node."""
    is_leaving: bool = False


def egress_adverts(exports: Iterable[Export], route: EgressRoute) -> Iterator[PrefixAdvert]:
    """Yield a host route for each export that would select a LoadBalancer IP with these labels.

    A drained gateway keeps the route, because it is the last resort of the pods' nodes too.
    """
    rank = Attributes(((*STANDBY, route.rank),) if route.rank else ())
    for export in exports:
        choice = export.services if export.family == family_of(route.address) else None
        if choice and choice.balancer_ips and selects(choice.selector, route.labels):
            prefix, attributes = str(ip_network(route.address)), export.attributes.merge(rank)
            yield PrefixAdvert(prefix, export.peer_config, attributes, is_leaving=route.is_leaving)


def network_adverts(exports: Iterable[Export], interfaces: Mapping[str, tuple[str, ...]]) -> Iterator[PrefixAdvert]:
    """Yield the pod networks, and the addresses of the advertised interfaces."""
    for export in exports:
        for network in (*export.networks, *interfaces.get(export.interface, ())):
            if family_of(network) == export.family:
                yield PrefixAdvert(str(ip_network(network)), export.peer_config, export.attributes)


def service_adverts(
    exports: Iterable[Export], name: str, view: ServiceView, node: str, drain: DrainState
) -> Iterator[PrefixAdvert]:
    """Yield a Service's prefixes.

    A drained node keeps its ``Local`` routes as a last resort, because its pods keep running and
    may be the only backends.
    """
    for export in exports:
        for address, is_local in _select_addresses(export, name, view.service):
            is_served = _has_backend(view, node, export.family) if is_local else drain is not DrainState.DONE
            if family_of(address) != export.family or not is_served:
                continue
            network = ip_network(address)
            if export.aggregation is not None and not is_local:
                network = network.supernet(new_prefix=export.aggregation)
            is_aggregate, is_leaving = network.prefixlen < network.max_prefixlen, drain is not DrainState.NONE
            yield PrefixAdvert(str(network), export.peer_config, export.attributes, is_aggregate, is_leaving)


def without_cluster_ips(exports: Iterable[Export]) -> tuple[Export, ...]:
    """Return the exports of a node that serves no ClusterIP to outside clients."""
    return tuple(
        replace(each, services=replace(each.services, cluster_ips=False)) if each.services else each for each in exports
    )


def _select_addresses(export: Export, name: str, service: Service) -> Iterator[tuple[str, bool]]:
    """Yield each selected address, with True if its traffic policy is Local."""
    if choice := export.services:
        yield from ((each, service.balancing.external_local) for each in choice.addresses_of(name, service))
        yield from ((each, service.balancing.internal_local) for each in choice.cluster_ips_of(name, service))


def _has_backend(view: ServiceView, node: str, family: int) -> bool:
    return any(
        each.node == node and each.state is BackendState.ACTIVE and each.weight and family_of(key.address) == family
        for key, each in view.backends.items()
    )


class DesiredRoutes:
    """The wishes of all sources. A prefix is advertised while any source wants it."""

    def __init__(self) -> None:
        self.prefixes: dict[str, Counter[PrefixAdvert]] = {}
        self._sources: dict[str, tuple[PrefixAdvert, ...]] = {}

    def replace(self, source: str, wishes: Iterable[PrefixAdvert]) -> set[str]:
        """Replace the wishes of a source; return the prefixes that this affects."""
        old, new = set(self._sources.pop(source, ())), set(wishes)
        if new:
            self._sources[source] = tuple(new)
        for wish in old ^ new:
            counts = self.prefixes.pop(wish.prefix, Counter())
            counts[wish] += 1 if wish in new else -1
            if counts := +counts:
                self.prefixes[wish.prefix] = counts
        return {wish.prefix for wish in old ^ new}

    def export_class_of(self, prefix: str) -> RouteClass:
        """Return the peer configs that receive a prefix, each with its path attributes."""
        wishes, merged = self.prefixes.get(prefix, ()), dict[str, Attributes]()
        for wish in wishes:
            merged[wish.peer_config] = wish.attributes.merge(merged.get(wish.peer_config, Attributes()))
        if all(wish.is_leaving for wish in wishes):
            merged = {
                name: Attributes(tuple(sorted({*each.communities, GRACEFUL_SHUTDOWN})), local_preference=0)
                for name, each in merged.items()
            }
        return tuple(sorted(merged.items()))

    def is_aggregate(self, prefix: str) -> bool:
        """Return True if a prefix may cover addresses that no Service has."""
        return any(wish.is_aggregate for wish in self.prefixes.get(prefix, ()))
