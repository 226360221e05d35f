"""Keeps deny rules in effect when a stored CiliumCIDRGroup cannot be parsed.

Selectors do not match such a group. That is safe for allow rules, but would disable deny rules.
Each deny rule that might select the group therefore gets a fallback rule, which denies the group's
CIDRs directly.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace

from cilia.model.policy.engine.rules import (
    CIDR,
    CIDR_GROUP,
    GROUP_NAME,
    Operator,
    Policy,
    PrefixGroup,
    Requirement,
    Rule,
    Selector,
)


def with_fallbacks(policy: Policy, unreadable: Collection[PrefixGroup]) -> Policy:
    """Return a policy with the fallback rules for these groups, in place of any previous ones."""
    if not unreadable and not any(rule.is_fallback for spec in policy.specs for rule in spec.rules):
        return policy
    return replace(
        policy, specs=tuple(replace(spec, rules=tuple(_rules(spec.rules, unreadable))) for spec in policy.specs)
    )


def _rules(rules: tuple[Rule, ...], unreadable: Collection[PrefixGroup]) -> Iterator[Rule]:
    for rule in rules:
        if rule.is_fallback:
            continue
        yield rule
        peers = (each for peer in rule.peers or () for group in unreadable for each in _select_group(peer, group))
        if rule.deny and (found := tuple(dict.fromkeys(peers))):
            yield replace(rule, peers=found, is_fallback=True)


def _select_group(peer: Selector, group: PrefixGroup) -> Iterator[Selector]:
    """Yield selectors of a group's prefixes, unless the peer cannot mean the group.

    Only the name of an unreadable group is trusted, so every selector by labels may mean it.
    """
    keys = [each.key for each in peer.requirements if each.source == CIDR_GROUP]
    if keys and all((key, "") in group.labels for key in keys if key.startswith(GROUP_NAME)):
        excepts = tuple(each for each in peer.requirements if each.source == CIDR)
        for prefix in sorted(map(str, group.prefixes)):
            yield Selector((Requirement(CIDR, prefix, Operator.EXISTS), *excepts), is_source_cidr=peer.is_source_cidr)
