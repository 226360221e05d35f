"""Warns about rules that an Admin policy overrides, and about ambiguous ClusterNetworkPolicies.

An override is shown by an example flow, so that an earlier Pass causes no false warning. The search
blocks the engine. It is therefore bounded, and can miss an override.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache, partial
from itertools import chain, islice, product
from typing import Final

from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, Label, workload
from cilia.contracts.names import display_key
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.clusters import tests_cluster
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import (
    Action,
    Operator,
    Policy,
    PortRange,
    Rule,
    Selector,
    Spec,
    Tier,
)
from cilia.model.policy.engine.selectors import Peer, make_peer, selects
from cilia.model.policy.engine.tier_networks import REMOTE_NODES, with_family_peers
from cilia.model.policy.engine.tiers import Step, accepts_dns, matches_flow, named_resolvers, protecting_step
from cilia.model.policy.explain.flow_ends import NOT_ALLOCATED, end_of_name
from cilia.model.policy.explain.names import matches_any
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.tiers import TieredRules, matching_steps, tiered_rules, walk_tiers

_MAX_PEERS: Final = 8
"""Maximum number of identities that are tried for one selector."""
_MAX_CHECKS: Final = 10_000
"""Maximum number of comparisons between a flow and a rule, for one policy."""
_MAX_WARNINGS: Final = 5
_Example = tuple[Peer, str]
"""A peer, and the DNS name by which it was looked up, if any."""


class TierWarnings:
    """Compares policies with a cluster's ClusterNetworkPolicies."""

    def __init__(self, tiered: Iterable[Policy]) -> None:
        self._policies = [each for each in tiered if not each.shadow]
        self._specs = [(each.key, spec) for each in self._policies for spec in each.specs if spec.tier]
        self._admin_rules = cache(self._find_admin_rules)

    def _find_admin_rules(self, engine: Engine) -> list[tuple[Spec, TieredRules]]:
        policies = (with_family_peers(each, engine.cluster_networks) for each in self._policies)
        return [
            (spec, tiered_rules([(each.key, spec)]))
            for each in policies
            for spec in each.specs
            if spec.tier is Tier.ADMIN
        ]

    def check(self, engine: Engine, policy: Policy) -> tuple[str, ...]:
        """Return the first warnings about a policy of any kind."""
        search, found = _OverrideSearch(engine), list[str]()
        known = self._admin_rules(engine)
        for spec in with_family_peers(policy, engine.cluster_networks).specs:
            if spec.tier:
                found += chain(
                    self._ties(engine, policy.key, spec), _inexact_networks(spec), self._unnamed_resolvers(spec)
                )
                continue
            exposed = tuple(each for each in spec.rules if not protecting_step(policy.key, spec, each))
            for subject in search.pods(spec.subject) if known else ():
                admin = tuple(each for its, rules in known if selects(its.subject, subject) for each in rules)
                found += search.overrides(exposed, subject, admin)
        return tuple(dict.fromkeys(found))[:_MAX_WARNINGS]

    def _unnamed_resolvers(self, spec: Spec) -> Iterator[str]:
        has_names = spec.has_domain_names or any(each.has_domain_names for _, each in self._specs)
        for rule in filter(accepts_dns, spec.rules if has_names else ()):
            if not (spec.tier is Tier.ADMIN and named_resolvers(rule)):
                yield (
                    f"{rule.path}: of these DNS servers, only the cluster's DNS and a pod's node count for domainNames; "
                    "to add a resolver, accept port 53 of its address or namespace in an Admin rule"
                )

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


def _inexact_networks(spec: Spec) -> Iterator[str]:
    for rule in spec.rules:
        possible = [each for family in rule.by_family for each in family.possible]
        effect = "denies all" if rule.deny else "does not allow any"
        for item in filter(tests_cluster, (item for each in possible for item in each.requirements)):
            yield (
                f"{rule.path}: networks contains only a part of the pod networks of {', '.join(item.values)}, "
                f"so the rule {effect} of the pods there; select pods by their labels"
            )
        if REMOTE_NODES in possible:
            yield f"{rule.path}: networks may contain some nodes of other clusters, so the rule {effect} of their nodes"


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

    def overrides(self, rules: Iterable[Rule], subject: Peer, admin: TieredRules) -> Iterator[str]:
        """Yield a warning for each pair of a rule and an Admin rule that overrides it."""
        for rule, (step, other) in product(rules, admin):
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
                    matching = matching_steps(
                        admin,
                        subject,
                        peer,
                        Packet(protocol, port),
                        egress=rule.egress,
                        ip_version=step.ip_version or 4,
                    )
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
