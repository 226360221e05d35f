"""Warns about rules that an Admin policy overrides, and about ambiguous ClusterNetworkPolicies.

An override is shown by an example flow, so that an earlier Pass causes no false warning. The search
blocks the engine. It is therefore bounded, and can miss an override.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain, islice, product
from typing import Final

from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, Label, workload
from cilia.contracts.names import display_key
from cilia.contracts.protocols import IpProtocol
from cilia.policy.engine.engine import Engine
from cilia.policy.engine.reserved import labels_of_prefix
from cilia.policy.engine.rules import (
    NAMESPACED,
    Action,
    Clusters,
    Operator,
    Policy,
    PortRange,
    Rule,
    Selector,
    Spec,
    Tier,
)
from cilia.policy.engine.selectors import Peer, make_peer, selects
from cilia.policy.engine.tiers import Step, matches_flow
from cilia.policy.explain.flow_ends import NOT_ALLOCATED, end_of_name
from cilia.policy.explain.names import matches_any
from cilia.policy.explain.packet import Packet
from cilia.policy.explain.tiers import TieredRules, matching_steps, tiered_rules, walk_tiers

_MAX_PEERS: Final = 8
"""Maximum number of identities that are tried for one selector."""
_MAX_CHECKS: Final = 10_000
"""Maximum number of comparisons between a flow and a rule, for one policy."""
_MAX_WARNINGS: Final = 5
_REMOTE_PODS: Final = Selector((NAMESPACED,), clusters=Clusters.ALL, is_remote_only=True)
_Example = tuple[Peer, str]
"""A peer, and the DNS name by which it was looked up, if any."""


class TierWarnings:
    """Compares policies with a cluster's ClusterNetworkPolicies."""

    def __init__(self, tiered: Iterable[Policy]) -> None:
        self._specs = [(each.key, spec) for each in tiered if not each.shadow for spec in each.specs if spec.tier]
        self._admin = [(spec, tiered_rules([(key, spec)])) for key, spec in self._specs if spec.tier is Tier.ADMIN]

    def check(self, engine: Engine, policy: Policy) -> tuple[str, ...]:
        """Return the first warnings about a policy of any kind."""
        search, found = _OverrideSearch(engine), list[str]()
        for spec in policy.specs:
            if spec.tier:
                found += chain(self._ties(engine, policy.key, spec), _inexact_networks(engine, spec))
                continue
            for subject in search.pods(spec.subject) if self._admin else ():
                admin = tuple(each for its, rules in self._admin if selects(its.subject, subject) for each in rules)
                found += search.overrides(spec, subject, admin)
        return tuple(dict.fromkeys(found))[:_MAX_WARNINGS]

    def _ties(self, engine: Engine, key: str, spec: Spec) -> Iterator[str]:
        effects = {(rule.egress, rule.action) for rule in spec.rules}
        for other_key, other in self._specs:
            if other_key == key or (other.tier, other.priority) != (spec.tier, spec.priority):
                continue
            if not any(each.egress == egress and each.action != own for each in other.rules for egress, own in effects):
                continue
            both = replace(spec.subject, requirements=spec.subject.requirements + other.subject.requirements)
            if _OverrideSearch(engine).pods(both):
                yield (
                    f"spec.priority: {display_key(other_key)} also has {spec.priority} in the tier {spec.tier}; "
                    f"{display_key(min(key, other_key))} comes first, because of its name"
                )


def _inexact_networks(engine: Engine, spec: Spec) -> Iterator[str]:
    for rule in spec.rules:
        blocks = [each.block for each in rule.peers or () if each.block]
        if rule.deny and any(each.cidr.prefixlen for each in blocks) and _sample(engine, _REMOTE_PODS):
            yield f"{rule.path}: networks other than 0.0.0.0/0 do not match the pods of other clusters"
        for block in blocks:
            if not block.cidr.prefixlen:
                if engine.options.dual_stack:
                    yield f"{rule.path}: {block.cidr} matches pods in both address families"
                continue
            touched = _sample(engine, Selector(block=replace(block, one_suffices=True)))
            if not all(any(selects(each, peer) for each in rule.peers or ()) for peer in touched):
                effect = "denies all" if rule.deny else "does not allow any"
                yield (
                    f"{rule.path}: {block.cidr} contains only some pods of an identity, so the rule {effect} of that "
                    "identity's pods; select pods by their labels"
                )


def _sample(engine: Engine, selector: Selector) -> list[Peer]:
    return [*filter(None, map(engine.peer, islice(engine.select(selector), _MAX_PEERS)))]


class _OverrideSearch:
    """Looks for flows that match a rule, but get another treatment from the Admin tier."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._checks_left = engine, _MAX_CHECKS
        self._samples: dict[Selector, list[Peer]] = {}

    def pods(self, selector: Selector) -> list[Peer]:
        """Return some peers of a selector, or else a pod with only the labels that it needs."""
        if selector not in self._samples and self._spend(_MAX_PEERS):
            self._samples[selector] = _sample(self._engine, selector) or self._imagine_pod(selector)
        return self._samples.get(selector, [])

    def overrides(self, spec: Spec, subject: Peer, admin: TieredRules) -> Iterator[str]:
        """Yield a warning for each pair of a spec's rule and an Admin rule that overrides it."""
        for rule, (step, other) in product(spec.rules, admin):
            if not self._spend(1):
                return
            if (effect := _effect(rule, other)) and self._has_example(rule, (step, other), subject, admin):
                yield f"{rule.path} is overridden where the Admin policy {display_key(step.policy)} {step.path} {effect}"

    def _has_example(self, rule: Rule, overriding: tuple[Step, Rule], subject: Peer, admin: TieredRules) -> bool:
        step, other = overriding
        for peer, name in self._examples(rule, other):
            server = peer if rule.egress else subject
            for protocol, port in {*_first_ports(rule, server), *_first_ports(other, server)}:
                if not self._spend(2):
                    return False
                if all(matches_flow(each, subject, peer, protocol=protocol, port=port) for each in (rule, other)):
                    self._spend(len(admin))
                    matching = matching_steps(admin, subject, peer, Packet(protocol, port), egress=rule.egress)
                    if walk_tiers(matching, partial(matches_any, name=name)).admin.first == step:
                        return True
        return False

    def _examples(self, rule: Rule, other: Rule) -> Iterator[_Example]:
        if names := rule.fqdns or other.fqdns:
            yield from ((end_of_name(self._engine, each).peer, each) for each in names)
            return
        if rule.peers is None and other.peers is None:
            yield end_of_name(self._engine, "").peer, ""
        for selector in (*(rule.peers or ()), *(other.peers or ())):
            yield from ((each, "") for each in self.pods(selector))
        for prefix in rule.prefixes | other.prefixes:
            labels = labels_of_prefix(prefix, dual_stack=self._engine.options.dual_stack)
            self._spend(prefix.prefixlen)
            yield make_peer(NOT_ALLOCATED, labels, named=self._engine.named), ""

    def _imagine_pod(self, selector: Selector) -> list[Peer]:
        wanted = {each.key: each.values[0] for each in selector.requirements if each.operator is Operator.IN}
        namespace = wanted.pop(NAMESPACE, "") or wanted.get(f"{NAMESPACE_LABELS}kubernetes.io/metadata.name", "default")
        labels = self._engine.labels_in_namespace(namespace) | wanted
        given = frozenset(Label("k8s", key, value) for key, value in labels.items())
        pod = make_peer(NOT_ALLOCATED, workload(namespace, {}) | given, home=self._engine.home)
        return [pod] if selects(selector, pod) else []

    def _spend(self, checks: int) -> bool:
        self._checks_left -= checks
        return self._checks_left > 0


def _effect(rule: Rule, admin: Rule) -> str:
    """Return what an Admin rule does against a rule's purpose; empty if they do not conflict."""
    if rule.egress != admin.egress:
        return ""
    if admin.action is Action.DENY:
        return "" if rule.deny else "denies its traffic"
    is_restricting = rule.deny or rule.layer7 or rule.requires_authentication or (rule.dns and "*" not in rule.dns)
    return "accepts the traffic that it restricts" if admin.action is Action.ACCEPT and is_restricting else ""


def _first_ports(rule: Rule, server: Peer) -> Iterator[tuple[int, int]]:
    """Yield the protocol and the start of each port range. Two ranges overlap at such a start."""
    for each in rule.ports or (PortRange(IpProtocol.TCP),):
        if isinstance(each, PortRange):
            yield each.protocol, max(each.first, 1)
        else:
            yield from ((port.protocol, port.port) for port in server.ports if port.name == each.name)
