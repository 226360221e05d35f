"""Denies the traffic of a rule whose authentication, TLS or header actions cannot be enforced.

Dropping such a rule is not enough, because a wider allow would pass its traffic unprotected.
"""

from typing import Final

from cilia.model.policy.engine.rules import RESERVED, Operator, Requirement, Rule, Selector

_WORLD: Final = tuple(
    Selector((Requirement(RESERVED, name, Operator.EXISTS),)) for name in ("world", "world-ipv4", "world-ipv6")
)


def deny_unprotected(rule: Rule, *, has_unknown_peers: bool = False) -> Rule | None:
    """Return a deny rule for the peers and ports of a rule, or None if it has no peers.

    A deny rule cannot select DNS names, so all external addresses take their place.

    Args:
        has_unknown_peers: The rule selects external addresses in a way that is not enforced.
    """
    peers = rule.peers
    if peers is not None and (rule.fqdns or has_unknown_peers):
        peers += _WORLD
    return (
        Rule(rule.egress, True, peers, rule.ports, rule.path, rule.services) if peers != () or rule.services else None
    )
