"""Computes which clients each gateway must deny which backends, and which it admits. No I/O.

Its cost depends on the numbers of identities and Services, not on that of pods. Clients with the
same specs are evaluated once.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import NamedTuple

from msgspec import structs

from cilia.contracts.gateway_denials import DenialGroup, admission_key, is_admission_key, listener_name
from cilia.contracts.ids import Identity
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.gateway_admissions import Admission, admissions_in, subtract
from cilia.model.policy.engine.gateway_egress import (
    Access,
    Destination,
    DestinationIndex,
    EgressRules,
    concerns_egress,
    egress_rules,
    is_conditional,
    is_enforcing,
    union,
)
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Clusters, Operator, Requirement, Selector
from cilia.model.policy.engine.selectors import Peer, excludes_pods
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.gateways.destinations import DestinationFinder
from services.policy.resolution.gateways import GatewayBackends, GatewayNode
from services.policy.resolution.resolver import EngineResolver

Groups = dict[GatewayNode, tuple[DenialGroup, ...]]
Admissions = dict[str, frozenset[Admission]]
"""By gateway."""


class _Restriction(NamedTuple):
    """The destinations that a gateway denies a client. See ``DenialGroup``."""

    denied: int
    named_ports: tuple[str, ...] = ()
    elsewhere: int = 0


@dataclass(slots=True)
class _Gateway:
    """The destinations of a gateway, as masks."""

    ports: dict[tuple[int, int], int] = field(default_factory=lambda: defaultdict(int))
    """The listeners, by protocol and port."""
    listeners: int = 0
    backends: int = 0

    def restrict(self, access: Access) -> _Restriction:
        """Return what to deny a client, also on the listeners that it cannot reach at present."""
        denied, unnamed = self.backends & access.denied, self.backends & ~access.allowed
        named = sorted(port for port, mask in self.ports.items() if not mask & ~access.named)
        if denied == unnamed or len(named) == len(self.ports):
            return _Restriction(denied)
        ports = tuple(listener_name(port, is_udp=protocol == IpProtocol.UDP) for protocol, port in named)
        return _Restriction(denied, ports, unnamed) if ports else _Restriction(unnamed)


class DenialComputation:
    """The gateways' destinations at one moment. Create and use it under the engine's lock.

    Args:
        former: The gateways that a client could reach a short time ago. They keep its denials,
            because its node may still let it connect.

    Attributes:
        stored: The admissions that the engine has.
        wanted: The admissions that the policies imply. :meth:`find_groups` fills in this and the
            next attribute, and its groups cover these clients.
        reached: The gateways that each client can reach, and that restrict it.
    """

    def __init__(
        self,
        resolver: EngineResolver,
        inputs: GatewayBackends,
        running: Container[Identity],
        *,
        former: Mapping[Identity, frozenset[str]],
        previous: "DenialComputation | None" = None,
    ) -> None:
        self._engine = engine = resolver.current()
        self.stored: Admissions = {
            each: admissions_in(engine.policy(admission_key(each))) for each in inputs.admissions
        }
        self.wanted: Admissions = {}
        self.reached: dict[Identity, frozenset[str]] = {}
        self._specs = {*filter(concerns_egress, engine.bound_specs.enforced)}
        self._records = inputs.records if self._specs or former or engine.mode is Mode.ALWAYS else {}
        needs_pods = engine.mode is Mode.ALWAYS or any(map(_may_restrict_pods, self._specs))
        finder = DestinationFinder(resolver, inputs, running, needs_pods)
        self._destinations: list[Destination] = []
        self._masks = defaultdict[str, int](int)
        """The destinations of each backend."""
        self._names: list[str] = []
        """The backend of each destination, up to the first listener."""
        self._gateways = defaultdict[str, _Gateway](_Gateway)
        self._load(finder)
        self._index = DestinationIndex(engine, self._destinations)
        is_same = previous is not None and previous._index.signature == self._index.signature
        self._known: Mapping[EgressRules, Access] = previous._access if previous and is_same else {}
        self._access: dict[EgressRules, Access] = {}
        self._find_gateways = cache(self._scan_gateways)
        self._admitted: dict[BoundSpec, int] = {}
        """The listeners to which each spec admits its subjects."""
        self._former = self._add_neighbours(former)
        self._clients = self._group_clients() if is_enforcing(engine) else {}
        inputs.listed = finder.listed

    def _load(self, finder: DestinationFinder) -> None:
        for service in sorted({name.partition(":")[0] for names in self._records.values() for name in names}):
            for name, destination in finder.find_backends(service):
                self._masks[name] |= self._add(destination)
                self._names.append(name)
        for place, names in sorted(self._records.items()):
            self._gateways[place.gateway].backends |= union(map(self._masks.__getitem__, names))
        for name, gateway in self._gateways.items():
            for each in finder.find_listeners(name):
                gateway.ports[each.protocol, each.port] |= self._add(each)
            gateway.listeners = union(gateway.ports.values())
        self._backends = union(each.backends for each in self._gateways.values())
        self._listeners = union(each.listeners for each in self._gateways.values())

    def _add(self, destination: Destination) -> int:
        self._destinations.append(destination)
        return 1 << (len(self._destinations) - 1)

    def _scan_gateways(self, mask: int) -> list[str]:
        """Return the gateways that have a listener or a backend in a mask."""
        return [name for name, each in self._gateways.items() if each.listeners & mask or each.backends & mask]

    def _add_neighbours(self, former: Mapping[Identity, frozenset[str]]) -> dict[Identity, frozenset[str]]:
        """Add the gateways of each identity's namespace. Any rule for that namespace lets a pod
        connect to them, and the pod's node may get such a rule before the gateway's node does.
        """
        found, by_namespace = dict(former), defaultdict[str, frozenset[str]](frozenset)
        for name in self._gateways:
            by_namespace[name.partition("/")[0]] |= {name}
        for namespace, names in by_namespace.items():
            pods = Selector(
                (Requirement(DEFAULT_SOURCE, NAMESPACE, Operator.IN, (namespace,)),), clusters=Clusters.LOCAL
            )
            found.update({each: names | found[each] if each in found else names for each in self._engine.select(pods)})
        return found

    def _group_clients(self) -> dict[EgressRules, list[Identity]]:
        """Group the identities that may both reach a gateway and be restricted by it."""
        engine, index, clients = self._engine, self._index, defaultdict[EgressRules, list[Identity]](list)
        subjects = {
            each.subject
            for each in self._specs
            if index.find_matched(each, restricting=True) & self._backends
            or index.find_matched(each, restricting=False)
        }
        for identity in set(self._former).union(*(each.members for each in subjects)) & engine.subjects:
            if peer := engine.peer(identity):
                clients[egress_rules(engine, peer)].append(identity)
        return clients

    def find_gateways(self, engine: Engine, client: Peer) -> list[GatewayNode] | None:
        """Return the gateways that restrict a client; None if its policies are too new to tell."""
        rules = egress_rules(engine, client)
        if not rules.specs <= self._specs:
            return None
        names = self._find_restricting(self._access_of(rules))
        return [place for place in self._records if place.gateway in names] if names else []

    def find_groups(self) -> Steps[Groups]:
        """Return the groups of each gateway that has any. The engine may change between steps."""
        yield from self._find_admissions()
        by_access = defaultdict[tuple[Access, frozenset[str]], list[Identity]](list)
        for rules, identities in self._clients.items():
            access = self._access_of(rules)
            for identity in identities:
                by_access[access, self._former.get(identity, frozenset())].append(identity)
            yield
        clients = {name: defaultdict[_Restriction, list[Identity]](list) for name in self._gateways}
        for (access, former), identities in by_access.items():
            if reached := self._find_restricting(access):
                self.reached.update(dict.fromkeys(identities, reached))
            for name in (reached | former) & self._gateways.keys():
                clients[name][self._gateways[name].restrict(access)] += identities
            yield
        by_backends: dict[tuple[str, tuple[str, ...]], tuple[DenialGroup, ...]] = {}
        for place, backends in self._records.items():
            if (key := (place.gateway, backends)) not in by_backends:
                by_backends[key] = yield from self._describe(backends, clients[place.gateway])
        return {place: found for place, each in self._records.items() if (found := by_backends[place.gateway, each])}

    def _find_access(self, rules: EgressRules) -> Access:
        if rules not in self._access:
            self._access[rules] = self._known.get(rules) or self._index.find_access(rules)
        return self._access[rules]

    def _access_of(self, rules: EgressRules) -> Access:
        """Return a client's access, as if its wanted admissions were stored."""
        access = self._find_access(rules)
        admitted = union(self._admitted.get(each, 0) for each in rules.specs) & ~access.denied
        return access._replace(connects=access.connects | admitted)

    def _find_restricting(self, access: Access) -> frozenset[str]:
        """Return the gateways that a client can reach, and that must deny it some backend."""

        def restricts(gateway: _Gateway) -> bool:
            names_all = not gateway.listeners & access.connects & ~access.named
            return bool(gateway.backends & (access.denied if names_all else ~access.allowed))

        reached = self._find_gateways(access.connects & self._listeners) if self._backends & ~access.allowed else ()
        return frozenset(each for each in reached if restricts(self._gateways[each]))

    def _describe(
        self, backends: tuple[str, ...], clients: Mapping[_Restriction, list[Identity]]
    ) -> Steps[tuple[DenialGroup, ...]]:
        """Return the groups for the backends that one node has reported."""
        used, unrestricted = union(self._masks[each] for each in backends), [e for e in backends if not self._masks[e]]

        def list_backends(denied: int) -> tuple[tuple[str, ...], bool]:
            """Return the denied backends or, with True, the others if they are fewer."""
            if (denied & used).bit_count() <= (used & ~denied).bit_count() + len(unrestricted):
                return tuple(sorted(self._names_in(denied & used))), False
            others = (each for each in self._names_in(used & ~denied) if not self._masks[each] & denied)
            return tuple(sorted((*others, *unrestricted))), True

        groups = defaultdict[DenialGroup, list[Identity]](list)
        for (denied, ports, elsewhere), identities in clients.items():
            if (denied | elsewhere) & used:
                groups[DenialGroup((), *list_backends(denied), ports, *list_backends(elsewhere))] += identities
            yield
        filled = (structs.replace(each, identities=tuple(sorted(groups[each]))) for each in groups)
        return tuple(sorted(filled, key=lambda each: each.identities))

    def _names_in(self, mask: int) -> set[str]:
        """Return the backends that have a destination in a mask."""
        names = set[str]()
        while mask:
            names.add(name := self._names[mask.bit_length() - 1])
            mask &= ~self._masks[name]
        return names

    def _find_admissions(self) -> Steps[None]:
        """Admit the subjects of each spec that allows a backend, but not all its listeners."""
        wanted = defaultdict[str, set[Admission]](set)
        specs = [each for each in self._specs if not is_admission_key(each.policy)]
        limiting = [(each, mask) for each in specs if (mask := self._find_limited(each))]
        for bound in specs:
            if self._index.find_matched(bound, restricting=False) & self._backends:
                access = self._find_access(EgressRules(frozenset((bound,)), is_closed=True))
                for name in self._find_gateways(access.allowed & self._backends):
                    for port, mask in self._gateways[name].ports.items():
                        if port[1] and mask & ~(access.connects | access.denied):
                            self._admitted[bound] = self._admitted.get(bound, 0) | mask
                            others = (other for other, limited in limiting if limited & mask)
                            wanted[name].update(self._admit(bound, port, others))
            yield
        self.wanted = {name: frozenset(each) for name, each in wanted.items() if each}

    def _find_limited(self, bound: BoundSpec) -> int:
        """Return the listeners that a spec names with HTTP or TLS rules."""
        if not any(rule.egress and is_conditional(rule) for rule in bound.spec.rules):
            return 0
        return self._find_access(EgressRules(frozenset((bound,)), is_closed=True)).named & self._listeners

    def _admit(self, bound: BoundSpec, port: tuple[int, int], others: Iterable[BoundSpec]) -> Iterator[Admission]:
        """Leave out the subjects of ``others``, whose HTTP rules an admission would lift."""
        subjects = [replace(bound.spec.subject, is_subject=True)]
        for other in (each for each in others if not each.subject.members.isdisjoint(bound.subject.members)):
            parts = (part for each in subjects for part in subtract(each, other.spec.subject))
            subjects = [each for each in parts if any(self._engine.select(each))]
        return (Admission(each.requirements, *port) for each in subjects)


def _may_restrict_pods(bound: BoundSpec) -> bool:
    rules = (rule for rule, _ in bound.peers if rule.egress and (rule.deny or rule.requires_authentication))
    return bound.spec.isolates_egress or any(e.peers is None or not all(map(excludes_pods, e.peers)) for e in rules)
