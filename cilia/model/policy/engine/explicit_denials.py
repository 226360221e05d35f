"""Finds the destinations that an Admin Deny or an ``egressDeny`` forbids a pod.

Gateways enforce these denials for their backends (:mod:`cilia.contracts.gateway_denials`).
A default deny and the Baseline tier do not count, because a rule for the gateway overrides them.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Action, Rule, Tier
from cilia.model.policy.engine.selectors import Peer, Selection
from cilia.model.policy.engine.tiers import Step, matches_flow, protecting_step, walk_tier


class Destination(NamedTuple):
    """A port of some pods, of a node or of an external address."""

    peer: Peer
    protocol: int
    port: int
    ip_version: int = 4


def denying_specs(engine: Engine) -> list[BoundSpec]:
    """Return the specs whose explicit denials are enforced."""
    if engine.audit or engine.mode is Mode.NEVER:
        return []
    return [each for each in engine.bound_specs.enforced if each.denies_egress]


def deciding_specs(engine: Engine, client: Peer) -> frozenset[BoundSpec]:
    """Return a client's specs that make or lift explicit denials."""
    if engine.audit or engine.mode is Mode.NEVER:
        return frozenset()
    specs = engine.bound_specs.of_subject(engine.selections_of(client))
    return frozenset(each for each in specs if each.denies_egress or each.spec.tier is Tier.ADMIN)


def is_denied(specs: Iterable[BoundSpec], destination: Destination) -> bool:
    """Return True if the :func:`deciding_specs` of a client deny a destination."""
    peer, protocol, port, version = destination

    def matches(rule: Rule) -> bool:
        in_scope = rule.egress and rule.ip_version in (0, version)
        return in_scope and matches_flow(rule, peer, peer, protocol=protocol, port=port)

    steps, is_denied_later = list[Step](), False
    for bound in specs:
        if bound.spec.tier:
            steps += (step for step, (rule, _) in zip(bound.steps, bound.peers, strict=True) if matches(rule))
            continue
        for rule in (each for each in bound.spec.rules if each.deny and matches(each)):
            is_denied_later = True
            steps += filter(None, (protecting_step(bound.policy, bound.spec, rule),))
    last = walk_tier(Tier.ADMIN, steps).last
    return last.action is Action.DENY if last and last.action in (Action.ACCEPT, Action.DENY) else is_denied_later


class DestinationIndex:
    """Evaluates specs against many destinations. A set of destinations is a mask of their places.

    Destinations with the same selectors and port get the same verdict, so only one of them is
    evaluated. Two indexes with the same ``signature`` give the same masks. An index knows only the
    specs that the engine had when it was made.
    """

    def __init__(self, engine: Engine, destinations: Sequence[Destination]) -> None:
        self._destinations = destinations
        self._by_selection = defaultdict[Selection, int](int)
        self._by_port = defaultdict[object, int](int)
        for place, (peer, *packet) in enumerate(destinations):
            self._by_port[*packet, peer.ports] |= 1 << place
            for selection in engine.selections_of(peer):
                self._by_selection[selection] |= 1 << place
        self.signature = self._by_selection, self._by_port

    def find_candidates(self, specs: Iterable[BoundSpec]) -> int:
        """Return the destinations that some deny rule selects, on any port."""
        found = 0
        for peers in (peers for bound in specs for rule, peers in bound.peers if rule.egress and rule.deny):
            for mask in self._by_port.values() if peers is None else self._masks_of(peers):
                found |= mask
        return found

    def find_denied(self, specs: Collection[BoundSpec]) -> int:
        """Return the destinations that the :func:`deciding_specs` of a client deny."""
        rules = [(rule, peers) for bound in specs for rule, peers in bound.peers if rule.egress]
        parts = [*filter(None, (self.find_candidates(specs),))]
        for mask in {*self._masks_of(each for _, peers in rules for each in peers or ())} if parts else ():
            parts = [half for part in parts for half in (part & mask, part & ~mask) if half]
        cells = filter(None, (part & mask for part in parts for mask in self._by_port.values()))
        return sum(cell for cell in cells if is_denied(specs, self._destinations[cell.bit_length() - 1]))

    def _masks_of(self, selections: Iterable[Selection]) -> Iterator[int]:
        return filter(None, map(self._by_selection.get, selections))
