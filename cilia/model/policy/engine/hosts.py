"""Finds the host policy specs of a node, and makes them independent of CIDR groups."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Final

from cilia.contracts.labels import NODE
from cilia.model.policy.engine.rules import (
    ANY_SOURCE,
    CIDR,
    CIDR_GROUP,
    GROUP_NAME,
    RESERVED,
    LabelView,
    Operator,
    Policy,
    Prefix,
    PrefixGroup,
    Requirement,
    Selector,
    Spec,
)
from cilia.model.policy.engine.unreadable_groups import with_fallbacks

NODE_SOURCES: Final = (ANY_SOURCE, "k8s", NODE)


def node_view(labels: Mapping[str, str]) -> LabelView:
    """Return a node's labels under all sources that a ``nodeSelector`` may name."""
    view = {(source, key): value for key, value in labels.items() for source in NODE_SOURCES}
    return view | {(RESERVED, "host"): ""}


def selects_node(spec: Spec, labels: Mapping[str, str]) -> bool:
    """Return True if a host spec applies to a node with these labels."""
    view = node_view(labels)
    return all(each.admits(view) for each in spec.subject.requirements)


def host_policies_of(policies: Collection[Policy], labels: Mapping[str, str]) -> tuple[Policy, ...]:
    """Return the enforced policies of a node, with the selected host specs as their ``specs``."""
    groups = [each.group for each in policies if each.group is not None]
    return tuple(
        inline_groups(Policy(policy.key, specs), groups)
        for policy in policies
        if not policy.shadow and (specs := tuple(each for each in policy.host_specs if selects_node(each, labels)))
    )


def group_selectors(specs: Iterable[Spec]) -> set[Selector]:
    """Return the peers that refer to CIDR groups."""
    return {peer for spec in specs for rule in spec.rules for peer in rule.peers or () if _group_tests(peer)}


def depends_on_group(peer: Selector, group: PrefixGroup) -> bool:
    """Return True if a group can affect which addresses a reference to groups selects.

    An address has the labels of all groups that contain it, so one tested label is enough.
    """
    tests = _group_tests(peer)[1:]  # the first test is for any group
    if group.is_unreadable:
        return all((each.key, "") in group.labels for each in tests if each.key.startswith(GROUP_NAME))
    if not any(each.operator in (Operator.IN, Operator.EXISTS) for each in tests):
        return True
    own = dict(group.labels)
    return any(each.key in own and (each.operator is not Operator.IN or own[each.key] in each.values) for each in tests)


def inline_groups(policy: Policy, groups: Collection[PrefixGroup]) -> Policy:
    """Return a policy in which the prefixes of some groups replace all references to groups."""
    if not group_selectors(policy.specs):
        return policy
    named: dict[Prefix, LabelView] = {}
    for group in groups:
        for prefix in () if group.is_unreadable else group.prefixes:
            named.setdefault(prefix, {}).update(((CIDR_GROUP, key), value) for key, value in group.labels)
    inline = cache(partial(_inline_peer, named))
    return with_fallbacks(policy, [each for each in groups if each.is_unreadable]).with_rules(
        lambda rule: replace(
            rule, peers=rule.peers and tuple(each for peer in rule.peers for each in inline(peer)), is_fallback=False
        )
    )


def _group_tests(peer: Selector) -> list[Requirement]:
    return [each for each in peer.requirements if each.source == CIDR_GROUP]


def _inline_peer(named: Mapping[Prefix, LabelView], peer: Selector) -> tuple[Selector, ...]:
    if not (tests := _group_tests(peer)):
        return (peer,)
    others = [each for each in peer.requirements if each not in tests]
    lengths, selected = sorted({each.prefixlen for each in named}), dict[Prefix, list[Requirement]]()
    for prefix in sorted(named, key=lambda each: (each.prefixlen, each.version, int(each.network_address))):
        covering = [each for each in _supernets(prefix, lengths) if each in named]
        view = {key: value for each in covering for key, value in named[each].items()}
        if all(each.admits(view) for each in tests):
            selected[prefix] = [Requirement(CIDR, str(prefix), Operator.EXISTS), *others]
        else:
            for outer in filter(selected.__contains__, covering):
                selected[outer].append(Requirement(CIDR, str(prefix), Operator.ABSENT))
    return tuple(replace(peer, requirements=tuple(each)) for each in selected.values())


def _supernets(prefix: Prefix, lengths: Iterable[int]) -> Iterator[Prefix]:
    return (prefix.supernet(new_prefix=each) for each in lengths if each <= prefix.prefixlen)
