"""Finds the routes of gateways that lead around an explicit egress denial.

A request through a gateway is two connections, so the client's policy never sees the backend. A
*bypass* exists if an Admin Deny or an ``egressDeny`` forbids a running pod the backend, and policy
allows both connections. A default deny and the Baseline tier are not explicit denials.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.gateway_routes import GatewayRoute, Upstream
from cilia.contracts.gateways import GatewayKey, GatewayListener, GatewayPart, ListenerProtocol
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.policy.engine.engine import Engine
from cilia.policy.engine.gateways import ALL_REPLICAS
from cilia.policy.engine.rules import ALL_PEERS, Policy, Selector, Spec, Tier
from cilia.policy.engine.selectors import Peer, selects
from cilia.policy.engine.service_peers import with_peers
from cilia.policy.engine.tier_networks import with_family_peers
from cilia.policy.engine.tiers import ordered_rules
from cilia.policy.explain.evaluation import Evaluator
from cilia.policy.explain.flow_ends import FlowEnd, end_of_identity
from cilia.policy.explain.packet import Packet

_CLIENTS_PER_EVALUATOR: Final = 64
"""An evaluator keeps the rules of each client that it has seen, so it is replaced regularly."""


class RouteTarget(NamedTuple):
    """A port of a Service."""

    service: str
    protocol: int
    port: int


class RoutePath(NamedTuple):
    """A route from one listener to one Service."""

    route: str
    gateway: str
    listener_port: int
    target: RouteTarget


class Bypass(NamedTuple):
    """A path around a rule, with one of the clients that can take it."""

    policy: str
    rule: str
    path: RoutePath
    client: str

    def describe(self) -> str:
        """Return the warning for the policy's author."""
        route, gateway, port, target = self.path
        return (
            f"{self.rule} is bypassed by {route}: {self.client} can reach the Service {target.service}:{target.port} "
            f"through port {Packet(target.protocol, port)} of the gateway {gateway}; "
            "deny that port too, or move the route"
        )


Destination = tuple[FlowEnd, Packet]


def denies_egress(spec: Spec) -> bool:
    """Return True if a spec enforces an explicit egress denial."""
    return not spec.audit and spec.tier is not Tier.BASELINE and any(each.egress and each.deny for each in spec.rules)


def find_replicas(engine: Engine, running: Container[Identity]) -> dict[str, FlowEnd]:
    """Return a replica of each gateway that has one, by the gateway's ID."""
    names = {gateway_of(engine.labels[each]): each for each in sorted(engine.select(ALL_REPLICAS)) if each in running}
    return {name: end_of_identity(engine, identity, name) for name, identity in names.items() if name}


def list_paths(parts: Mapping[GatewayKey, GatewayPart]) -> set[RoutePath]:
    """Return the paths of all open listeners, including those to mirrors."""
    paths = set[RoutePath]()
    for key, part in parts.items():
        if not isinstance(route := part.value, GatewayRoute):
            continue
        for attached in filter(None, (parts.get(GatewayKey(key.gateway, each.listener)) for each in route.attachments)):
            if isinstance(listener := attached.value, GatewayListener) and not listener.is_closed:
                protocol = IpProtocol.UDP if listener.protocol is ListenerProtocol.UDP else IpProtocol.TCP
                targets = (RouteTarget(each.service, protocol, each.port) for each in _used_upstreams(route))
                paths.update(RoutePath(route.source, key.gateway, listener.port, each) for each in targets)
    return paths


def _used_upstreams(route: GatewayRoute) -> Iterator[Upstream]:
    for rule in (each for each in route.rules if not each.problem):
        for backend in rule.backends:
            filters = [each for each in (rule.filters, backend.filters) if each]
            if backend.upstream and backend.weight and not any(each.redirect for each in filters):
                yield backend.upstream
                yield from (mirror.upstream for each in filters for mirror in each.mirrors if mirror.per_million)


class _SnapshotEvaluator(Evaluator):
    """Evaluates fixed policies, of which the engine need not have the proposed ones."""

    def __init__(self, engine: Engine, policies: Mapping[str, Policy], proposed: Iterable[str]) -> None:
        super().__init__(engine, policies=policies)
        self._proposed = proposed

    def _candidate_policies(self, subject: Peer) -> set[str]:
        return (self._policies.keys() & self.engine.policies_of(subject)).union(self._proposed)


class BypassSearch:
    """One search. It works on identities, so its cost does not depend on the number of pods.

    Args:
        running: The identities that have a pod.
        proposed: Replaces the engine's policies. If there are any, only they are checked.

    Attributes:
        denials: The specs to check, each with the key of its policy.
        destinations: The backends of each target. The caller fills it in before :meth:`run`.
    """

    def __init__(self, engine: Engine, running: Container[Identity], proposed: Sequence[Policy] = ()) -> None:
        self.engine, self.running = engine, running
        self.replicas = find_replicas(engine, running)
        self._proposed = {each.key: self._as_enforced(each) for each in proposed if self.replicas}
        self._policies = engine.policies | self._proposed if self.replicas else {}
        checked = (self._proposed or self._policies).values()
        self.denials = [(each.key, spec) for each in checked for spec in each.specs if denies_egress(spec)]
        self.destinations: dict[RouteTarget, list[Destination]] = {}
        self.found: dict[tuple[str, RoutePath], Bypass] = {}
        self._selected: dict[Selector, set[RouteTarget]] = {}

    def _as_enforced(self, policy: Policy) -> Policy:
        if policy.shadow:
            return replace(policy, specs=())
        return with_family_peers(with_peers(policy, self.engine.services), self.engine.cluster_networks)

    def run(self, paths: Iterable[RoutePath]) -> Iterator[None]:
        """Fill ``found`` in short steps. The engine may change between two steps."""
        evaluator = self._new_evaluator()
        open_paths: dict[RouteTarget, dict[RoutePath, list[Destination]]] = {}
        for path in paths:
            for backend, packet in self.destinations.get(path.target, ()):
                if evaluator.evaluate(self.replicas[path.gateway], backend, packet).allowed:
                    open_paths.setdefault(path.target, {}).setdefault(path, []).append((backend, packet))
                yield
        for key, spec in self.denials:
            by_listener: dict[tuple[str, Packet], dict[RoutePath, list[Destination]]] = {}
            for selector in _denied_peers(spec):
                for target in self._select_targets(selector):
                    for path, backends in open_paths.get(target, {}).items():
                        listener = path.gateway, Packet(target.protocol, path.listener_port)
                        by_listener.setdefault(listener, {})[path] = backends
                yield
            for (gateway, packet), candidates in by_listener.items():
                yield from self._find_clients(key, spec, (self.replicas[gateway], packet), candidates)

    def _find_clients(
        self, key: str, spec: Spec, listener: Destination, paths: dict[RoutePath, list[Destination]]
    ) -> Iterator[None]:
        """Find a client for each path of one listener, and remove those paths from ``paths``."""
        rules = {rule.path for rule in spec.rules if rule.egress and rule.deny}
        for number, identity in enumerate(sorted(self.engine.select(spec.subject))):
            if not paths:
                return
            yield
            if number % _CLIENTS_PER_EVALUATOR == 0:
                evaluator = self._new_evaluator()
            if identity not in self.running or not self.engine.peer(identity):
                continue
            client = end_of_identity(self.engine, identity, "")
            if not evaluator.evaluate(client, *listener).allowed:
                continue
            for path, backends in [*paths.items()]:
                verdicts = (evaluator.evaluate_side(client, *each, egress=True) for each in backends)
                denying = (each for verdict in verdicts if not verdict.allowed for each in verdict.rules)
                if rule := next((each.rule for each in denying if each.policy == key and each.rule in rules), ""):
                    name = f"pods of identity {identity} in {client.namespace}".removesuffix(" in ")
                    self.found.setdefault((key, path), Bypass(key, rule, path, name))
                    del paths[path]
                yield

    def _select_targets(self, selector: Selector) -> set[RouteTarget]:
        if selector not in self._selected:
            self._selected[selector] = {
                target
                for target, backends in self.destinations.items()
                if any(selects(selector, backend.peer) for backend, _ in backends)
            }
        return self._selected[selector]

    def _new_evaluator(self) -> Evaluator:
        return _SnapshotEvaluator(self.engine, self._policies, self._proposed)


def _denied_peers(spec: Spec) -> Iterator[Selector]:
    for rule in ordered_rules(spec) if spec.tier else spec.rules:
        if rule.egress and rule.deny:
            yield from (ALL_PEERS,) if rule.peers is None else rule.peers
