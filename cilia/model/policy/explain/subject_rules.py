"""Collects the rules and defaults that concern one subject."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cilia.contracts.explanations import RulePath
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.rules import PortRange, Rule, Spec
from cilia.model.policy.engine.unknown_pods import presume_denial, presume_local_denial
from cilia.model.policy.explain.flow_ends import NOT_ALLOCATED, FlowEnd
from cilia.model.policy.explain.tiers import (
    TieredRules,
)


class SubjectRules(NamedTuple):
    """Rules and defaults that concern one subject."""

    rules: tuple[tuple[RulePath, Rule], ...]
    isolated_by: tuple[tuple[str, ...], tuple[str, ...]]
    """Keys of the policies that isolate it for ingress, and for egress."""
    admits_host: bool
    enforced: "SubjectRules | None" = None
    """The rules and defaults without audited denials; None if no audited policy applies."""
    presumed: tuple[tuple[RulePath, Rule], ...] = ()
    """The deny rules as they apply to remote pods whose labels are unknown."""
    tiered: TieredRules = ()
    """The rules of ClusterNetworkPolicies, which are not among ``rules``."""

    @property
    def has_domain_names(self) -> bool:
        """Whether the subject learns addresses from the administrator's resolvers."""
        return any(step.names for step, _ in self.tiered)


def subject_rules(specs: Sequence[tuple[str, Spec]], admits_host: bool) -> SubjectRules:
    """Return the rules and defaults of the specs that select a subject."""
    rules = tuple((RulePath(key, rule.path), rule) for key, spec in specs for rule in spec.rules)
    presumed = tuple((path, denial) for path, rule in rules if (denial := presume_denial(rule)))
    presumed += tuple(
        (RulePath(key, denial.path), denial)
        for key, spec in specs
        if spec.denies_unknown_pods
        for denial in filter(None, map(presume_local_denial, spec.rules))
    )
    isolated_by = _isolating_policies(specs, egress=False), _isolating_policies(specs, egress=True)
    return SubjectRules(rules, isolated_by, admits_host, presumed=presumed)


def _isolating_policies(specs: Iterable[tuple[str, Spec]], *, egress: bool) -> tuple[str, ...]:
    return tuple(dict.fromkeys(key for key, spec in specs if spec.isolates(egress)))


def allows_all_queries(engine: Engine, rule: Rule, dns_rule: Rule, subject: FlowEnd) -> bool:
    """Return True if an ordinary rule allows a server of a DNS rule, and so every query."""
    if rule.dns or rule.layer7 or rule.peers == ():
        return False
    if rule.ports is not None and not any(
        one.protocol == other.protocol
        and (
            one.first <= other.first <= one.last
            if isinstance(one, PortRange) and isinstance(other, PortRange)
            else True
        )
        for one in rule.ports
        for other in dns_rule.ports or ()
    ):
        return False
    # An engine for recorded flows has no identities with which to compare selectors.
    if rule.peers is None or dns_rule.peers is None or subject.peer.identity == NOT_ALLOCATED:
        return True
    servers = {identity for selector in dns_rule.peers for identity in engine.select(selector)}
    return any(each in dns_rule.peers or not servers.isdisjoint(engine.select(each)) for each in rule.peers)
