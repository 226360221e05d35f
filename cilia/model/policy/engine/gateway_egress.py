"""Evaluates a pod's egress policy for the listeners and the backends of gateways.

A gateway forwards a pod's request if the pod may reach the backend itself, or if a rule of the pod
*names* the gateway on the listener's port. An Admin Deny or an ``egressDeny`` of the backend holds
in both cases. :mod:`cilia.contracts.gateway_denials` takes the result to the gateways.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from operator import or_
from typing import Final, NamedTuple

from cilia.contracts.gateway_denials import is_admission_key
from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY
from cilia.contracts.labels import DEFAULT_SOURCE
from cilia.contracts.layer7 import HttpRule
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.gateways import INGRESS_KEY, requires_gateway
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import NAMESPACED, Action, Operator, Rule, Selector, Tier
from cilia.model.policy.engine.selectors import Peer, Selection, selects
from cilia.model.policy.engine.tiers import Step, matches_flow, protecting_step, walk_tier

_SERVICE_LABELS: Final = (GATEWAY_NAME_KEY, "io.cilium.gateway/owning-gateway", "cilium.io/ingress")
"""The labels that mark a gateway's Service."""
_REQUIRING: Final = (Operator.IN, Operator.EXISTS)


class Destination(NamedTuple):
    """A port of some pods, of a node or of an external address."""

    peer: Peer
    protocol: int
    port: int
    ip_version: int = 4


class EgressRules(NamedTuple):
    """All that decides a client's egress. The default is a client without restrictions."""

    specs: frozenset[BoundSpec] = frozenset()
    is_closed: bool = False
    """The client has a default deny even without a policy."""

    @property
    def is_isolated(self) -> bool:
        """Whether a policy puts the client into default deny."""
        return any(each.spec.isolates_egress and not each.spec.audit for each in self.specs)


class Access(NamedTuple):
    """A client's access to some destinations. Each field is a mask of their places."""

    denied: int = 0
    """An Admin Deny or an ``egressDeny`` matches."""
    connects: int = 0
    """The data plane lets the client connect."""
    allowed: int = 0
    """The client may use this backend on a listener that it does not name. A gateway cannot apply a
    client's HTTP, TLS, DNS or authentication rules, so such rules do not suffice.
    """
    named: int = 0
    """A rule names the gateway that has this listener."""


def is_enforcing(engine: Engine) -> bool:
    """Return False if the cluster's mode denies nothing."""
    return not engine.audit and engine.mode is not Mode.NEVER


def concerns_egress(bound: BoundSpec) -> bool:
    """Return True if a spec can affect the egress of its subjects."""
    return bound.spec.isolates_egress or any(rule.egress for rule in bound.spec.rules)


def egress_rules(engine: Engine, client: Peer) -> EgressRules:
    """Return the rules of a real or hypothetical pod."""
    if not is_enforcing(engine):
        return EgressRules()
    specs = filter(concerns_egress, engine.bound_specs.of_subject(engine.selections_of(client)))
    return EgressRules(frozenset(specs), engine.mode is Mode.ALWAYS or client.identity == INIT)


def may_be_restricted(rules: EgressRules) -> bool:
    """Return False if a gateway certainly has nothing to deny a client."""
    limits = (
        rule.deny or rule.requires_authentication for each in rules.specs for rule in each.spec.rules if rule.egress
    )
    return bool(rules.specs) and (rules.is_closed or rules.is_isolated or any(limits))


def find_access(rules: EgressRules, destination: Destination) -> Access:
    """Return a client's access to one destination, as masks of one bit."""
    peer, (steps, ordinary) = destination.peer, _find_matches(rules.specs, destination)
    allows = [rule for bound, rule in ordinary if not (rule.deny or is_admission_key(bound.policy))]
    is_admitted = any(is_admission_key(bound.policy) for bound, _ in ordinary)
    plain = [rule for rule in allows if not is_conditional(rule)]
    is_open = False
    if admin := _deciding_rule(Tier.ADMIN, steps):
        if admin.deny:
            return Access(denied=1)
        plain.append(admin)
    elif any(rule.deny for _, rule in ordinary):
        return Access(denied=1)
    elif any(rule.requires_authentication for rule in allows):
        return Access(connects=1, named=_is_named(peer, plain if plain or is_admitted else allows))
    elif not rules.is_isolated:
        baseline = _deciding_rule(Tier.BASELINE, steps)
        if baseline and not baseline.deny:
            plain.append(baseline)
        # The Baseline tier denies nothing that an HTTP rule has taken.
        is_open = not rules.is_closed and (not (baseline and baseline.deny) or any(each.layer7 for each in allows))
    # An allow of the whole port lifts the HTTP rules of a rule that names the gateway.
    is_named = _is_named(peer, plain if plain or is_admitted else allows)
    # A backend that is a gateway leads to further backends, and knows only the first gateway.
    opening = [each for each in plain if _opens_gateway(each, peer)] if is_gateway(peer) else plain
    return Access(0, int(bool(is_open or is_admitted or plain or allows)), int(bool(is_open or opening)), is_named)


def _is_named(peer: Peer, rules: Iterable[Rule]) -> int:
    return int(is_gateway(peer) and any(names_gateway(rule, peer) for rule in rules))


def _opens_gateway(rule: Rule, replica: Peer) -> bool:
    return names_gateway(rule, replica) or (rule.peers is None and rule.ports is None)


def _find_matches(
    specs: Iterable[BoundSpec], destination: Destination
) -> tuple[dict[Step, Rule], list[tuple[BoundSpec, Rule]]]:
    """Return the matching rules of the tiers, and the enforced ones of the other policies."""
    steps, ordinary = dict[Step, Rule](), list[tuple[BoundSpec, Rule]]()
    for bound in specs:
        if bound.spec.tier:
            rules = zip(bound.steps, bound.peers, strict=True)
            steps.update((step, rule) for step, (rule, _) in rules if _matches(rule, destination))
            continue
        # Names do not apply to the backends of a Service.
        for rule in (each for each in bound.spec.enforced.rules if not each.fqdns and _matches(each, destination)):
            ordinary.append((bound, rule))
            if step := protecting_step(bound.policy, bound.spec, rule):
                steps[step] = rule
    return steps, ordinary


def _matches(rule: Rule, destination: Destination) -> bool:
    peer, protocol, port, version = destination
    in_scope = rule.egress and rule.ip_version in (0, version)
    return in_scope and matches_flow(rule, peer, peer, protocol=protocol, port=port)


def _deciding_rule(tier: Tier, steps: dict[Step, Rule]) -> Rule | None:
    last = walk_tier(tier, steps).last
    return steps[last] if last and last.action in (Action.ACCEPT, Action.DENY) else None


def is_conditional(rule: Rule) -> bool:
    """Return True if a rule allows only some requests or queries."""
    if layer7 := rule.layer7:
        uses_tls = layer7.server_names or layer7.terminating or layer7.originating
        return bool(uses_tls) or layer7.http != (HttpRule(),)
    return bool(rule.dns) and "*" not in rule.dns


def is_gateway(peer: Peer) -> bool:
    """Return True for the replicas of a gateway of any cluster."""
    return (DEFAULT_SOURCE, GATEWAY_KEY) in peer.labels


def names_gateway(rule: Rule, replica: Peer) -> bool:
    """Return True if a rule asks for a gateway, and does not merely happen to select it."""
    if rule.services:
        service = replica.labels[DEFAULT_SOURCE, GATEWAY_KEY]
        needs = (item for each in rule.services for item in each.labels.requirements if item.operator in _REQUIRING)
        if all(each.name != service for each in rule.services) and all(e.key not in _SERVICE_LABELS for e in needs):
            return False
    peers = rule.peers or ()
    # The entity `cluster` stands for all pods and for several entities, of which `ingress` is one.
    has_all_pods = any(each.requirements == (NAMESPACED,) and each.clusters for each in peers)
    return any(
        (requires_gateway(each) or (_requires_ingress(each) and not has_all_pods)) and selects(each, replica)
        for each in peers
    )


def _requires_ingress(selector: Selector) -> bool:
    return any((each.source, each.key) == INGRESS_KEY and each.operator in _REQUIRING for each in selector.requirements)


def union(masks: Iterable[int]) -> int:
    """Return the places that are in any of some masks."""
    return reduce(or_, masks, 0)


class DestinationIndex:
    """Evaluates rules against many destinations. A set of destinations is a mask of their places.

    Destinations that match the same rules get the same verdict, so only one of them is evaluated.
    Two indexes with the same ``signature`` give the same masks. An index knows only the specs that
    the engine had when it was made.
    """

    def __init__(self, engine: Engine, destinations: Sequence[Destination]) -> None:
        self._destinations = destinations
        self._everything = (1 << len(destinations)) - 1
        self._by_selection = defaultdict[Selection, int](int)
        self._by_port = defaultdict[object, int](int)
        self._on_ports: dict[Rule, int] = {}
        self._gateways = 0
        for place, (peer, *packet) in enumerate(destinations):
            self._by_port[*packet, peer.ports] |= 1 << place
            self._gateways |= is_gateway(peer) << place
            for selection in engine.selections_of(peer):
                self._by_selection[selection] |= 1 << place
        self.signature = self._by_selection, self._by_port, self._gateways

    def find_matched(self, bound: BoundSpec, *, restricting: bool) -> int:
        """Return the destinations that a spec may restrict, or else those that it may allow."""
        return union(
            mask for rule, mask in self._masks_of(bound) if (rule.deny or rule.requires_authentication) == restricting
        )

    def find_access(self, rules: EgressRules) -> Access:
        """Return a client's access to all destinations."""
        masks = {mask for bound in rules.specs for _, mask in self._masks_of(bound)}
        cells = [self._everything] if self._everything else []
        for mask in (*masks, self._gateways):
            cells = [half for cell in cells for half in (cell & mask, cell & ~mask) if half]
        found = [(cell, find_access(rules, self._destinations[cell.bit_length() - 1])) for cell in cells]
        return Access(*(sum(cell for cell, access in found if access[at]) for at in range(len(Access._fields))))

    def _masks_of(self, bound: BoundSpec) -> Iterator[tuple[Rule, int]]:
        """Yield the destinations that each peer of each egress rule matches."""
        for rule, peers in bound.peers:
            selected = (self._everything,) if peers is None else filter(None, map(self._by_selection.get, peers))
            yield from ((rule, mask & self._find_on_ports(rule)) for mask in selected if rule.egress)

    def _find_on_ports(self, rule: Rule) -> int:
        wide = Rule(True, rule.deny, None, rule.ports, ip_version=rule.ip_version)
        if wide not in self._on_ports:
            masks = self._by_port.values()
            self._on_ports[wide] = sum(e for e in masks if _matches(wide, self._destinations[e.bit_length() - 1]))
        return self._on_ports[wide]
