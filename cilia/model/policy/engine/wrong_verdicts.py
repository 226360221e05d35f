"""Finds the rules that let too much pass on a node that does not know a pod's address yet.

Such a node takes the pod for any pod of the cluster, or for the previous owner of its address.
"""

from collections.abc import Collection

from cilia.model.policy.engine.rules import Action, NamedPort, Rule, Spec
from cilia.model.policy.engine.selectors import Peer, selects, tests_only_cluster
from cilia.model.policy.engine.tiers import ordered_rules


def restricts_traffic(rule: Rule) -> bool:
    """Return True if a rule protects traffic even where a wider rule allows it."""
    if rule.deny or rule.requires_authentication or rule.action is Action.PASS:
        return True
    layer7 = rule.layer7
    return layer7 is not None and bool(
        layer7.originating or layer7.terminating or any(each.mismatch for http in layer7.http for each in http.headers)
    )


def gives_wrong_verdict(spec: Spec, pod: Peer, previous: Collection[Peer]) -> bool:
    """Return True if a spec would miss a restriction of a pod, or allow it in place of another.

    Args:
        previous: The earlier owners of the pod's addresses.
    """
    for rule in ordered_rules(spec.enforced) if spec.tier else spec.enforced.rules:
        peers = rule.peers or ()
        selecting = [each for each in peers if selects(each, pod)]
        if selecting:
            if restricts_traffic(rule) and (_names_port_of(rule, pod) or not any(map(tests_only_cluster, selecting))):
                return True
        elif not rule.deny and any(selects(each, owner) for each in peers for owner in previous):
            return True
    return False


def _names_port_of(rule: Rule, pod: Peer) -> bool:
    return rule.egress and any(NamedPort(each.protocol, each.name) in (rule.ports or ()) for each in pod.ports)
