"""Defines the order in which the rules of ClusterNetworkPolicies match a flow.

Policy goes by identity, so it can be uncertain whether a rule matches: only some pods of an
identity are in a network, a port name has several numbers, or a remote pod's labels are unknown.
The flow then gets the stricter of both outcomes. An uncertain Accept does not match, an uncertain
Deny does, and an uncertain Pass is :attr:`~.rules.Action.MAY_PASS`.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.engine.rules import (
    NAMESPACED,
    RESERVED,
    Action,
    Clusters,
    NamedPort,
    Operator,
    PortRange,
    Requirement,
    Rule,
    Selector,
    Spec,
    Tier,
)
from cilia.model.policy.engine.selectors import Peer, selects, tests_only_cluster
from cilia.model.policy.engine.unknown_pods import KNOWN_PODS, presume_denial, presume_local_denial

CONTROL_PLANE_POLICY: Final = "CiliumClusterwideNetworkPolicy//cilia-control-plane"
"""The key of the policy that protects Cilia's servers. No namespaced object can have it."""
_OPPOSITES: Final = {Operator.NOT_IN: Operator.IN, Operator.ABSENT: Operator.EXISTS}
_PORTS: Final = tuple(PortRange(each, DNS_PORT, DNS_PORT) for each in DNS_PROTOCOLS)
_OWN_NODE: Final = Selector((Requirement(RESERVED, "host", Operator.EXISTS),))
_CLUSTER_DNS: Final = Selector(
    (
        Requirement("k8s", NAMESPACE, Operator.IN, ("kube-system",)),
        Requirement("k8s", "k8s-app", Operator.IN, ("coredns", "kube-dns", "node-local-dns")),
    ),
    clusters=Clusters.LOCAL,
)


def select_all_nodes(labels: Selector) -> tuple[Selector, ...]:
    """Return the peers of ``nodes``, which include the subject's own node."""
    return tuple(
        Selector((*labels.requirements, Requirement(RESERVED, name, Operator.EXISTS)))
        for name in ("remote-node", "host")
    )


def ordered_rules(spec: Spec) -> Iterator[Rule]:
    """Yield a tiered spec's rules, each followed by its forms for uncertain matches.

    A rule with ``fqdns`` then has no peers. A selector with ``is_remote_only`` counts only for
    unknown pods.
    """
    for rule in spec.rules:
        yield from _forms_of(replace(rule, by_family=()), spec)
        for each in rule.by_family:
            part = replace(rule, peers=each.certain, fqdns=(), by_family=(), ip_version=each.ip_version)
            yield from _forms_of(part, spec)
            if each.possible and rule.action is not Action.ACCEPT:
                yield replace(
                    part, peers=each.possible, deny=True, action=Action.DENY if rule.deny else Action.MAY_PASS
                )
    yield from resolver_rules(spec)


def _forms_of(rule: Rule, spec: Spec) -> Iterator[Rule]:
    if rule.action is Action.ACCEPT:
        if rule.peers != ():
            yield replace(rule, fqdns=())
        if rule.fqdns:
            yield replace(rule, peers=())
        return
    inverted = {each: _invert(rule, each) for each in rule.peers or () if rule.deny and not rule.is_named}
    yield from (each for pair in inverted.values() for each in pair)
    peers = rule.peers and tuple(_with_any_address(each) for each in rule.peers if not inverted.get(each))
    uncertain = replace(rule, peers=peers, deny=True)
    if rule.action is Action.PASS:
        yield rule
        uncertain = replace(uncertain, action=Action.MAY_PASS)
    if rule.deny or rule.is_named or uncertain.peers != rule.peers:
        yield uncertain
    if presumed := presume_denial(uncertain):
        yield presumed
    if spec.denies_unknown_pods and (presumed := presume_local_denial(uncertain)):
        yield replace(presumed, deny=False, peers=(KNOWN_PODS,), action=Action.EXCEPT)
        yield presumed


def _invert(rule: Rule, selector: Selector) -> tuple[Rule, ...]:
    """Turn a denial of the pods that lack some labels into a denial of all pods, with exceptions.

    Nodes then need only the pods that have those labels. Other selectors give no rules.
    """
    scope = tuple(each for each in selector.requirements if tests_only_cluster(Selector((each,))))
    others = [each for each in selector.requirements if each not in scope]
    if NAMESPACED not in scope or not others or any(each.operator not in _OPPOSITES for each in others):
        return ()
    opposites = (replace(each, operator=_OPPOSITES[each.operator]) for each in others)
    excepted = tuple(replace(selector, requirements=(*scope, each)) for each in opposites)
    return (
        replace(rule, deny=False, peers=excepted, action=Action.EXCEPT),
        replace(rule, peers=(replace(selector, requirements=scope),)),
    )


def _with_any_address(selector: Selector) -> Selector:
    block = selector.block
    return replace(selector, block=replace(block, one_suffices=True)) if block else selector


class Step(NamedTuple):
    """A rule's place in the order of all tiered rules, and its effect. Steps sort in that order."""

    tier: Tier
    priority: int
    policy: str
    position: int
    action: Action
    is_audited: bool
    names: tuple[str, ...]
    """The rule matches only the external addresses that the subject has learnt for these names."""
    path: str
    ip_version: int
    """The only address family in which the rule matches; 0 for both."""


def steps_of(policy: str, spec: Spec, rules: Iterable[Rule]) -> Iterator[tuple[Step, Rule]]:
    """Yield the :func:`ordered_rules` of a spec, each with its step."""
    for position, rule in enumerate(rules):
        if spec.tier and rule.action:
            place = spec.tier, spec.priority, policy, position
            yield Step(*place, rule.action, spec.audit, rule.fqdns, rule.path, rule.ip_version), rule


def protecting_step(policy: str, spec: Spec, rule: Rule) -> Step | None:
    """Return a step before all Admin rules, if an ordinary rule protects Cilia's servers."""
    if policy != CONTROL_PLANE_POLICY or spec.audit or not (rule.egress and rule.deny) or rule.is_named:
        return None
    return Step(Tier.ADMIN, -1, policy, 0, Action.DENY, False, (), rule.path, 0)


def can_lift_egress_denial(spec: Spec) -> bool:
    """Return True if a spec's subjects need each :func:`protecting_step`."""
    return spec.tier is Tier.ADMIN and any(rule.egress and rule.action is Action.ACCEPT for rule in spec.rules)


class TierResult(NamedTuple):
    """The outcome of one tier for a peer and port."""

    last: Step | None
    """The rule that ends the tier. Unless it accepts or denies, the next tier decides."""
    by_name: tuple[Step, ...]
    """The earlier rules, which accept the flow if its destination has one of their names."""
    audited: Step | None
    """The first earlier Deny of an audited policy."""


def walk_tier(tier: Tier, matching: Iterable[Step]) -> TierResult:
    """Find a tier's first match among the rules for a peer and port, which come in any order."""
    by_name, audited, may_pass, last = list[Step](), None, None, None
    steps = sorted(each for each in matching if each.tier is tier and each.action is not Action.LEARN)
    excepted = {(each.policy, each.position + 1) for each in steps if each.action is Action.EXCEPT}
    for step in steps:
        if step.action is Action.EXCEPT or (step.policy, step.position) in excepted:
            continue
        if step.action is Action.MAY_PASS:
            may_pass = may_pass or step
        elif step.action is Action.DENY and step.is_audited:
            audited = audited or step
        elif not step.names:
            last = may_pass if may_pass and step.action is Action.ACCEPT else step
            break
        elif not may_pass:
            by_name.append(step)
    return TierResult(last, tuple(by_name), audited)


def matches_flow(rule: Rule, subject: Peer, peer: Peer, *, protocol: int, port: int) -> bool:
    """Return True if an ordered rule matches, apart from direction, family and names."""
    selecting = (selects(each, peer) for each in rule.peers or () if peer.is_unknown or not each.is_remote_only)
    if not (rule.peers is None or rule.fqdns or any(selecting)):
        return False
    named = (peer if rule.egress else subject).ports
    for each in rule.ports or ():
        if each.protocol != protocol:
            continue
        if isinstance(each, NamedPort):
            numbers = {item.port for item in named if (item.name, item.protocol) == (each.name, protocol)}
            if port in numbers and (rule.deny or len(numbers) == 1):
                return True
        elif each.first <= port <= each.last:
            return True
    return rule.ports is None


# Selects the DNS servers whose answers count for ``domainNames``.
#
# A server decides which addresses a name opens, so the author of a namespace must not control it.


def resolver_rules(spec: Spec) -> Iterator[Rule]:
    """Yield a rule for the servers that a tiered spec makes its subjects trust, if it has any."""
    peers = [_OWN_NODE, _CLUSTER_DNS] if spec.has_domain_names else []
    if spec.tier is Tier.ADMIN:
        peers += (each for rule in spec.rules for each in named_resolvers(rule))
    if peers:
        yield Rule(True, False, tuple(dict.fromkeys(peers)), _PORTS, action=Action.LEARN)


def accepts_dns(rule: Rule) -> bool:
    """Return True for an egress Accept that names port 53 by itself."""
    return rule.egress and rule.action is Action.ACCEPT and any(each in _PORTS for each in rule.ports or ())


def named_resolvers(rule: Rule) -> list[Selector]:
    """Return the peers that an Admin rule singles out as DNS servers."""
    return [*filter(_is_specific, rule.peers or ())] if accepts_dns(rule) else []


def _is_specific(peer: Selector) -> bool:
    """Return False if any namespace can have such a server. Authors choose their pods' labels."""
    if peer.block:
        return peer.block.cidr.prefixlen > 0
    return any(
        each.source == RESERVED or (each.operator is Operator.IN and each.key.startswith(NAMESPACE_LABELS))
        for each in peer.requirements
    )
