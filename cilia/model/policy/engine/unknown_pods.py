"""Extends deny rules to the pods whose labels are unknown.

Such a pod belongs to a remote cluster, and is not exported or not imported yet. Or it has just
started on a node that runs Cilium. It may be the pod that a rule denies. The rule is
therefore *presumed* to select it. Nodes then need the identities and addresses of the cluster's
other pods, so a presumed denial exists only where the traffic would otherwise be allowed.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from cilia.model.policy.engine.clusters import clusters_of, tests_cluster
from cilia.model.policy.engine.mapstate import ALLOW, NEEDS_AUTH, RuleEntry, broader_matches, with_real_protocol
from cilia.model.policy.engine.rules import (
    NAMESPACED,
    RESERVED,
    Clusters,
    NamedPort,
    Operator,
    Policy,
    PortRange,
    Requirement,
    Rule,
    Selector,
)
from cilia.model.policy.engine.selectors import excludes_pods, tests_only_cluster

LOCAL_PODS: Final = Selector((NAMESPACED,), clusters=Clusters.LOCAL)
KNOWN_PODS: Final = Selector((NAMESPACED, Requirement(RESERVED, "unknown", Operator.ABSENT)), clusters=Clusters.LOCAL)
"""The local pods whose labels are known. No pod has that label, but no test of a label matches an
unknown pod.
"""


def denying_unknown_pods(policy: Policy) -> Policy:
    """Return a policy whose denials extend to the unknown pods of the local cluster."""
    return replace(policy, specs=tuple(replace(each, denies_unknown_pods=True) for each in policy.specs))


def presume_local_denial(rule: Rule) -> Rule | None:
    """Return the form of a deny rule that applies to unknown local pods; None if it needs none.

    The result selects all local pods, so the caller must except :data:`KNOWN_PODS`.
    """
    if rule.deny and any(_is_uncertain(rule, each) and not each.is_remote_only for each in rule.peers or ()):
        return _with_peers(rule, (LOCAL_PODS,))
    return None


def presume_denial(rule: Rule) -> Rule | None:
    """Return the form of a deny rule that applies to unknown remote pods; None if it needs none.

    The result selects all pods of the remote clusters that the rule covers. A port name of an
    unknown pod may mean any port.
    """
    if not rule.deny:
        return None
    scopes = dict.fromkeys(
        Selector((NAMESPACED, *filter(tests_cluster, each.requirements)), clusters=each.clusters, is_remote_only=True)
        for each in rule.peers or ()
        if clusters_of(each) is not Clusters.LOCAL and _is_uncertain(rule, each)
    )
    return _with_peers(rule, tuple(scopes)) if scopes else None


def _is_uncertain(rule: Rule, peer: Selector) -> bool:
    """Return True if it depends on a pod's labels or port names whether a rule's peer matches."""
    return not excludes_pods(peer) and ((rule.egress and rule.is_named) or not tests_only_cluster(peer))


def _with_peers(rule: Rule, peers: tuple[Selector, ...]) -> Rule:
    ports = rule.ports
    if rule.egress and rule.is_named:
        ports = tuple(PortRange(each.protocol) if isinstance(each, NamedPort) else each for each in ports or ())
    return replace(rule, peers=peers, ports=ports)


def limit_to_allowed(denials: Iterable[RuleEntry], others: Iterable[RuleEntry]) -> Iterator[RuleEntry]:
    """Yield the parts of some denials that overlap an allow among the peer's other entries."""
    allowed = {with_real_protocol(each.match) for each in others if each.precedence in (ALLOW, *NEEDS_AUTH)}
    for denial in denials:
        if denial.match in allowed or not allowed.isdisjoint(broader_matches(denial.match)):
            yield denial
        else:
            yield from (denial._replace(match=match) for match in allowed if denial.match in broader_matches(match))
