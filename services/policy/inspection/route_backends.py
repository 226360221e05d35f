"""Reads the routes of gateways from the loadbalancer's tables, and identifies their backends."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from cilia.bus import Bus
from cilia.client.session import Session
from cilia.contracts.explanations import PeerSelector
from cilia.contracts.gateways import GATEWAYS, gateway_shard
from cilia.contracts.identities import is_reserved
from cilia.contracts.services import BACKENDS, SERVICES, BackendKey, Service, shard_of
from cilia.contracts.tables import Node, Table
from cilia.policy.engine.reserved import labels_of_prefix
from cilia.policy.engine.selectors import make_peer
from cilia.policy.engine.service_peers import peers_of
from cilia.policy.explain.bypasses import BypassSearch, Destination, RoutePath, RouteTarget, list_paths
from cilia.policy.explain.flow_ends import UnknownPeer, end_of_identity, resolve_end
from cilia.policy.explain.packet import Packet
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.remotes import RemoteReader

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class RouteBackends:
    """The routes and Services for one search.

    The engine knows the identities that a Service selects. The table ``backends`` grows with the
    number of pods, so it is read only for Services that list their addresses.
    """

    informer: PolicyInformer
    search: BypassSearch
    paths: set[RoutePath] = field(default_factory=set)
    _services: dict[str, Service] = field(default_factory=dict)
    _listed: defaultdict[str, list[BackendKey]] = field(default_factory=lambda: defaultdict(list))
    _nodes: Sequence[Node] = ()

    async def read(self, bus: Bus) -> None:
        """Read the tables. Raises Unavailable."""
        informer = self.informer
        parts = await _read(bus, GATEWAYS, set(map(gateway_shard, self.search.replicas)))
        self.paths = await asyncio.to_thread(list_paths, parts)
        names = {each.target.service for each in self.paths}
        self._services = await _read(bus, SERVICES, set(map(shard_of, names)))
        listing = await informer.turns.run(lambda: set(filter(self._lists_addresses, names & self._services.keys())))
        for shard in set(map(shard_of, listing)):  # one at a time, to limit the memory
            for key, row in (await _read(bus, BACKENDS, {shard})).items():
                is_used = key.service in listing and row.weight and not row.cluster
                if is_used and row.generation == self._services[key.service].generation:
                    self._listed[key.service].append(key)
        if self._listed:
            reader = RemoteReader(informer.etcd, informer.keys, informer.unreadable)
            self._nodes = await reader.read(informer.keys.nodes, Node)

    def identify(self) -> Iterator[None]:
        """Give the search its destinations, in short steps under the engine's lock."""
        for target in {each.target for each in self.paths}:
            for destination in self._backends_of(target):
                self.search.destinations.setdefault(target, []).append(destination)
                yield
            yield

    def _lists_addresses(self, service: str) -> bool:
        parts = self.search.engine.services.parts_of(service)
        return not (parts and parts[0].selector) or any(each.addresses for each in parts)

    def _backends_of(self, target: RouteTarget) -> Iterator[Destination]:
        service = self._services.get(target.service)
        for place, port in enumerate(service.ports if service else ()):
            if (port.protocol, port.port) != (target.protocol, target.port):
                continue
            if self._lists_addresses(target.service):
                yield from self._listed_backends(target, place)
            else:
                yield from self._selected_backends(target, str(port.target or port.port))

    def _selected_backends(self, target: RouteTarget, port: str) -> list[Destination]:
        engine, found = self.search.engine, list[Destination]()
        selectors = peers_of(engine.services.parts_of(target.service), deny=True)
        version = min((6 if ":" in each else 4 for each in self._services[target.service].cluster_ips), default=4)
        for identity in sorted({each for selector in selectors for each in engine.select(selector)}):
            end = replace(end_of_identity(engine, identity, ""), ip_version=version)
            if identity in self.search.running or end.peer.cluster:
                named = [each.port for each in end.peer.ports if (each.name, each.protocol) == (port, target.protocol)]
                found += ((end, Packet(target.protocol, each)) for each in ([int(port)] if port.isdigit() else named))
        return found

    def _listed_backends(self, target: RouteTarget, place: int) -> Iterator[Destination]:
        engine, directory = self.search.engine, self.informer.resolver.directory(self._nodes)
        for key in (each for each in self._listed[target.service] if each.ports[place]):
            try:
                end = resolve_end(engine, PeerSelector(key.address), directory)
            except UnknownPeer:  # the pod's identity has just been deleted
                continue
            # A proposed policy may name a prefix that the engine does not have.
            if end.address and is_reserved(end.peer.identity):
                own = labels_of_prefix(end.address, dual_stack=engine.options.dual_stack)
                end = replace(end, peer=make_peer(end.peer.identity, own, named=engine.named))
            yield replace(end, ip_version=6 if ":" in key.address else 4), Packet(target.protocol, key.ports[place])


async def _read(bus: Bus, table: Table[K, V], shards: Collection[str]) -> dict[K, V]:
    return await Session(bus, "").read(table, shards=shards) if shards else {}
