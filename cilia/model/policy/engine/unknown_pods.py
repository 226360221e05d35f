"""Extends deny rules to the pods of remote clusters whose labels are unknown.

Such a pod is not exported, or not imported yet, and may be the pod that a rule denies. The rule is
therefore *presumed* to select it. Nodes then need the identities and addresses of the cluster's
other pods, so a presumed denial exists only where the traffic would otherwise be allowed.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from cilia.model.policy.engine.clusters import clusters_of, tests_cluster
from cilia.model.policy.engine.mapstate import ALLOW, NEEDS_AUTH, RuleEntry, broader_matches, with_real_protocol
from cilia.model.policy.engine.rules import NAMESPACED, Clusters, NamedPort, PortRange, Rule, Selector
from cilia.model.policy.engine.selectors import excludes_pods, tests_only_cluster


def presume_denial(rule: Rule) -> Rule | None:
    """Return the form of a deny rule that applies to unknown remote pods; None if it needs none.

    The result selects all pods of the remote clusters that the rule covers. A port name of an
    unknown pod may mean any port.
    """
    if not rule.deny:
        return None
    by_port_name = rule.egress and rule.is_named
    scopes = dict.fromkeys(
        Selector((NAMESPACED, *filter(tests_cluster, each.requirements)), clusters=each.clusters, is_remote_only=True)
        for each in rule.peers or ()
        if clusters_of(each) is not Clusters.LOCAL
        and not excludes_pods(each)
        and (by_port_name or not tests_only_cluster(each))
    )
    ports = rule.ports
    if by_port_name:
        ports = tuple(PortRange(each.protocol) if isinstance(each, NamedPort) else each for each in ports or ())
    return replace(rule, peers=tuple(scopes), ports=ports) if scopes else None


def limit_to_allowed(denials: Iterable[RuleEntry], others: Iterable[RuleEntry]) -> Iterator[RuleEntry]:
    """Yield the parts of some denials that overlap an allow among the peer's other entries."""
    allowed = {with_real_protocol(each.match) for each in others if each.precedence in (ALLOW, *NEEDS_AUTH)}
    for denial in denials:
        if denial.match in allowed or not allowed.isdisjoint(broader_matches(denial.match)):
            yield denial
        else:
            yield from (denial._replace(match=match) for match in allowed if denial.match in broader_matches(match))
