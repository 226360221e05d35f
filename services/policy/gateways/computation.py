"""Computes which clients each gateway must deny which backends. No I/O.

Its cost depends on the numbers of identities and Services, not on that of pods. Clients with the
same specs are evaluated once.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import reduce
from ipaddress import ip_network
from operator import or_

from cilia.contracts.gateway_denials import DenialGroup, backend_name
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.services import ServicePort
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.explicit_denials import Destination, DestinationIndex, deciding_specs, denying_specs
from cilia.model.policy.engine.gateways import select_replicas
from cilia.model.policy.engine.reserved import labels_of_prefix, world_identity
from cilia.model.policy.engine.selectors import Peer, excludes_pods, make_peer
from cilia.model.policy.engine.service_peers import select_pods
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.resolution.gateways import GatewayBackends, GatewayNode
from services.policy.resolution.resolver import EngineResolver

Groups = dict[GatewayNode, tuple[DenialGroup, ...]]


class DenialComputation:
    """The gateways' destinations at one moment. Create and use it under the engine's lock."""

    def __init__(
        self,
        resolver: EngineResolver,
        inputs: GatewayBackends,
        running: Container[Identity],
        previous: "DenialComputation | None" = None,
    ) -> None:
        engine = resolver.current()
        self._specs = denying_specs(engine)
        self._records = inputs.records if self._specs else {}
        finder = DestinationFinder(resolver, inputs, running, any(map(_may_deny_pods, self._specs)))
        self._destinations: list[Destination] = []
        self._masks = defaultdict[str, int](int)
        """The destinations of each backend."""
        for service in sorted({name.partition(":")[0] for names in self._records.values() for name in names}):
            for name, destination in finder.find_backends(service):
                self._masks[name] |= self._add(destination)
        gateways = sorted({each.gateway for each in self._records})
        self._listeners = {each: sum(map(self._add, finder.find_listeners(each))) for each in gateways}
        self._used = {place: _union(map(self._masks.__getitem__, names)) for place, names in self._records.items()}
        self._index = DestinationIndex(engine, self._destinations)
        is_same = previous is not None and previous._index.signature == self._index.signature
        self._known: Mapping[frozenset[BoundSpec], int] = previous._denied if previous and is_same else {}
        self._denied: dict[frozenset[BoundSpec], int] = {}
        self._enforced = engine.bound_specs.enforced if self._specs else set()
        self._clients = self._group_clients(engine)
        inputs.listed = finder.listed

    def _add(self, destination: Destination) -> int:
        self._destinations.append(destination)
        return 1 << (len(self._destinations) - 1)

    def _group_clients(self, engine: Engine) -> dict[frozenset[BoundSpec], list[Identity]]:
        used, clients = _union(self._used.values()), defaultdict[frozenset[BoundSpec], list[Identity]](list)
        subjects = {each.subject for each in self._specs if self._index.find_candidates((each,)) & used}
        for identity in set[Identity]().union(*(each.members for each in subjects)) & engine.subjects:
            if peer := engine.peer(identity):
                clients[deciding_specs(engine, peer)].append(identity)
        return clients

    def find_gateways(self, engine: Engine, client: Peer) -> list[GatewayNode]:
        """Return the gateways that deny a client some backend; all if its policies are newer."""
        specs = deciding_specs(engine, client) if self._records else frozenset()
        if not specs <= self._enforced:
            return [*self._records] if any(each.denies_egress for each in specs) else []
        denied = self._find_denied(specs)
        return [place for place in self._records if self._restricts(place, denied)] if denied else []

    def find_groups(self) -> Steps[Groups]:
        """Return the groups of each gateway that has any. The engine may change between steps."""
        by_denied = defaultdict[int, list[Identity]](list)
        for specs, identities in self._clients.items():
            by_denied[self._find_denied(specs)] += identities
            yield
        found: Groups = {}
        for place, backends in self._records.items():
            groups = defaultdict[tuple[tuple[str, ...], bool], list[Identity]](list)
            for denied, identities in by_denied.items():
                if self._restricts(place, denied):
                    groups[self._list_backends(backends, denied)] += identities
                    yield
            if groups:
                found[place] = tuple(DenialGroup(tuple(sorted(groups[each])), *each) for each in sorted(groups))
            yield
        return found

    def _find_denied(self, specs: frozenset[BoundSpec]) -> int:
        if specs not in self._denied:
            self._denied[specs] = self._known[specs] if specs in self._known else self._index.find_denied(specs)
        return self._denied[specs]

    def _restricts(self, place: GatewayNode, denied: int) -> bool:
        """Return True if a client is denied some backend, but not the gateway itself."""
        listeners = self._listeners[place.gateway]
        return bool(denied & self._used[place]) and not (listeners and denied & listeners == listeners)

    def _list_backends(self, backends: tuple[str, ...], denied: int) -> tuple[tuple[str, ...], bool]:
        """Return the denied backends or, with True, the others if they are fewer."""
        closed = {name for name in backends if self._masks[name] & denied}
        is_inverted = 2 * len(closed) > len(backends)
        return tuple(name for name in backends if (name in closed) != is_inverted), is_inverted


def _may_deny_pods(bound: BoundSpec) -> bool:
    denials = (rule for rule, _ in bound.peers if rule.egress and rule.deny)
    return any(rule.peers is None or not all(map(excludes_pods, rule.peers)) for rule in denials)


def _union(masks: Iterable[int]) -> int:
    return reduce(or_, masks, 0)


@dataclass(slots=True)
class DestinationFinder:
    """Resolves Services at one moment. Use it under the engine's lock.

    Args:
        running: The identities that have a pod.
        needs_pods: Some denial may select pods. Otherwise they are left out.
    """

    resolver: EngineResolver
    inputs: GatewayBackends
    running: Container[Identity]
    needs_pods: bool
    listed: dict[str, Identity] = field(default_factory=dict)
    """The next value of ``inputs.listed``."""

    @property
    def _engine(self) -> Engine:
        return self.resolver.current()

    def find_listeners(self, gateway: str) -> Iterator[Destination]:
        """Yield the ports of a gateway's replicas."""
        parts, replicas = self._engine.services.parts_of(gateway), self._engine.select(select_replicas(gateway))
        for peer in filter(None, map(self._engine.peer, sorted(replicas))):
            for port in parts[0].ports if parts else ():
                for version in (4, 6):
                    yield from (Destination(peer, port.protocol, each, version) for each in _targets(port, peer))

    def find_backends(self, service: str) -> Iterator[tuple[str, Destination]]:
        """Yield the destinations of a Service, each with the name of its backend."""
        parts = self._engine.services.parts_of(service)
        pods = [*self._select_pods(parts[0])] if parts and parts[0].selector and self.needs_pods else []
        listed = [each for part in parts for each in self._list_peers(part, is_selected=bool(parts[0].selector))]
        for port in parts[0].ports if parts else ():
            name = backend_name(service, port.port, is_udp=port.protocol == IpProtocol.UDP)
            for peer in pods:
                # A gateway reaches a dual-stack pod over IPv4.
                version = 6 if peer.prefixes and all(each.version == 6 for each in peer.prefixes) else 4
                yield from ((name, Destination(peer, port.protocol, each, version)) for each in _targets(port, peer))
            for part, address, peer in listed:
                for number in _listed_ports(part, address, port):
                    yield name, Destination(peer, port.protocol, number, 6 if ":" in address else 4)

    def _select_pods(self, service: ServicePart) -> Iterator[Peer]:
        peers = filter(None, map(self._engine.peer, sorted(self._engine.select(select_pods(service)))))
        return (each for each in peers if each.cluster or each.identity in self.running)

    def _list_peers(self, part: ServicePart, *, is_selected: bool) -> Iterator[tuple[ServicePart, str, Peer]]:
        """Yield the listed backends. Those of a selector count only on a node's address."""
        of_pods = filter(self.inputs.node_addresses.__contains__, part.pod_addresses) if is_selected else None
        for address in (*part.addresses, *(part.pod_addresses if of_pods is None else of_pods)):
            yield part, address, self._peer_at(address)

    def _peer_at(self, address: str) -> Peer:
        engine, prefix, known = self._engine, ip_network(address), self.inputs.listed
        if node := self.resolver.find_node(prefix, is_node=address in self.inputs.node_addresses):
            return node
        self.listed[address] = known[address] if address in known else self.resolver.find_pod(address)
        if self.listed[address] and (pod := engine.peer(self.listed[address])):
            return pod
        dual_stack = engine.options.dual_stack
        labels = labels_of_prefix(prefix, dual_stack=dual_stack)
        return make_peer(world_identity(prefix, dual_stack=dual_stack), labels, named=engine.named)


def _targets(port: ServicePort, pods: Peer) -> list[int]:
    if isinstance(port.target, int):
        return [port.target or port.port]
    return sorted(each.port for each in pods.ports if (each.name, each.protocol) == (port.target, port.protocol))


def _listed_ports(part: ServicePart, address: str, port: ServicePort) -> set[int]:
    """Return the ports of a listed backend, as the loadbalancer component derives them."""
    usual = 0 if isinstance(port.target, str) else port.target or port.port
    if part.is_slice and (part.slice_ports or part.is_imported):
        usual = part.slice_ports.get(port.name, 0)
    return {each or usual for each in part.own_ports.get(address, (0,))} - {0}
