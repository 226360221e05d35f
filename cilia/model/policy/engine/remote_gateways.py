"""Keeps an egress rule from opening another cluster's gateway that it merely happens to select.

That gateway does not know the client's policy, and the client's cluster does not know its backends.
Only a rule that asks for a gateway, or for all pods of that cluster, therefore reaches it.
"""

from dataclasses import replace
from typing import Final

from cilia.model.policy.engine.clusters import clusters_of
from cilia.model.policy.engine.gateways import REMOTE_GATEWAY_KEY, requires_gateway
from cilia.model.policy.engine.rules import Action, Clusters, Operator, Policy, Requirement, Rule, Selector
from cilia.model.policy.engine.selectors import excludes_pods, tests_only_cluster

_NO_REMOTE_GATEWAY: Final = Requirement(*REMOTE_GATEWAY_KEY, Operator.ABSENT)


def without_remote_gateways(policy: Policy, default_scope: Clusters) -> Policy:
    """Return a policy with narrowed egress allow rules. It may be the result of an earlier call.

    Args:
        default_scope: The clusters that a selector covers if it names none.
    """

    def narrow(selector: Selector) -> Selector:
        if selector.requirements[-1:] == (_NO_REMOTE_GATEWAY,):
            selector = replace(selector, requirements=selector.requirements[:-1])
        if (clusters_of(selector) or default_scope) is Clusters.LOCAL:
            return selector
        if requires_gateway(selector) or tests_only_cluster(selector) or excludes_pods(selector):
            return selector
        return replace(selector, requirements=(*selector.requirements, _NO_REMOTE_GATEWAY))

    def change(rule: Rule) -> Rule:
        is_allow = rule.egress and not rule.deny and rule.action in (None, Action.ACCEPT)
        if is_allow and rule.peers and not rule.services and (peers := tuple(map(narrow, rule.peers))) != rule.peers:
            return replace(rule, peers=peers)
        return rule

    is_same = all(change(rule) is rule for spec in policy.specs for rule in spec.rules)
    return policy if is_same else policy.with_rules(change)
