"""Computes which clients each gateway must deny which backends. No I/O.

Its cost depends on the numbers of identities and Services, not on that of pods. Clients with the
same specs are evaluated once.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from functools import reduce
from operator import or_

from cilia.contracts.gateway_denials import DenialGroup
from cilia.contracts.ids import Identity
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.explicit_denials import Destination, DestinationIndex, deciding_specs, denying_specs
from cilia.model.policy.engine.selectors import Peer, excludes_pods
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.gateways.destinations import DestinationFinder
from services.policy.resolution.gateway_backends import GatewayBackends, GatewayNode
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
