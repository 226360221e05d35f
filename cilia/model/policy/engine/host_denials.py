"""Finds the traffic that a host policy may deny to a pod, whichever pods exist."""

from collections.abc import Iterator
from dataclasses import replace

from cilia.contracts.tables import PolicyEntry
from cilia.model.policy.engine.gateways import INGRESS_KEY
from cilia.model.policy.engine.mapstate import DENY, Entries, expand_rule
from cilia.model.policy.engine.rules import NamedPort, Policy, PortRange, Rule, Selector
from cilia.model.policy.engine.selectors import excludes_pods


def denials_of_pods(policy: Policy) -> Iterator[Rule]:
    """Yield each enforced rule that may deny some pod, as a denial of any peer.

    The policy's ``toServices`` must have their peers. A pod's port name may mean any port.
    """
    for rule in (rule for spec in policy.specs for rule in spec.enforced.rules):
        if rule.deny and any(map(_may_select_pod, rule.peers or ())):
            ports = rule.ports and tuple(
                PortRange(each.protocol) if rule.egress and isinstance(each, NamedPort) else each for each in rule.ports
            )
            yield Rule(rule.egress, True, None, ports, rule.path)


def entries_for_some_pods(policy: Policy) -> Entries:
    """Return a policy's entries for the peer SOME_PODS."""
    entry = PolicyEntry(deny=True, precedence=DENY, cookie=policy.cookie)
    rules = denials_of_pods(policy)
    return {each.match: entry for rule in rules for each in expand_rule(rule, policy.key, 0, lambda _: ())}


def _may_select_pod(peer: Selector) -> bool:
    others = tuple(each for each in peer.requirements if (each.source, each.key) != INGRESS_KEY)  # a gateway's replica
    return not excludes_pods(replace(peer, requirements=others))
