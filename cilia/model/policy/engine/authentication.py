"""Finds the peers that need their own policy map entries because a rule requires authentication.

A node authenticates a remote pod by the pod's ipcache entry. It receives such entries only for the
identities that its policy maps list. A rule for all pods or for any peer normally lists no
identities, so they must be added when the rule requires authentication.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from cilia.contracts.identities import is_own_node
from cilia.model.policy.engine.rules import ALL_PEERS, NAMESPACED, RESERVED, Operator, Requirement, Rule, Selector
from cilia.model.policy.engine.selectors import Peer, tests_only_cluster

_KNOWN_POD: Final = (NAMESPACED, Requirement(RESERVED, "host", Operator.ABSENT))
"""Requirements that every known pod meets. The label test excludes a cluster's unknown pods."""


def select_listed_pods(rule: Rule) -> Iterator[Selector]:
    """Yield selectors for the pods that need their own entries only in order to authenticate."""
    if rule.requires_authentication:
        for selector in filter(tests_only_cluster, (ALL_PEERS,) if rule.peers is None else rule.peers):
            yield replace(selector, requirements=(*selector.requirements, *_KNOWN_POD))


def can_authenticate(peer: Peer) -> bool:
    """Return True for pods and for the subject's own node."""
    return NAMESPACED.admits(peer.labels) or is_own_node(peer.identity)
