"""Warnings about HTTP and TLS rules that another rule overrides or contradicts.

Selectors are compared as they are written, so there is no warning if two unrelated selectors happen
to match the same pod.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice, product
from typing import Final

from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.tables import policy_name
from cilia.model.dns.patterns import matches
from cilia.model.http.precedence import expects_tls
from cilia.model.policy.engine.clusters import clusters_of
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.rules import (
    CIDR,
    Block,
    NamedPort,
    Operator,
    Policy,
    PortRange,
    Rule,
    Selector,
    Spec,
    parse_prefix,
)
from cilia.model.policy.language.entities import WORLD

_MAX_SUBJECTS: Final = 32
_MAX_PAIRS: Final = 10_000
_MAX_ITEMS: Final = 1000
"""Limits of the search for overlaps, because the search blocks the engine."""
_MAX_WARNINGS: Final = 5
_KeyedRule = tuple[str, Rule]
"""A rule and its policy's key."""


def overlap_warnings(policies: Iterable[Policy], engine: Engine | None = None) -> dict[str, tuple[str, ...]]:
    """Return the first warnings about each policy, by key.

    Args:
        engine: Has the cluster's pods and other policies.
    """
    given = {policy.key: policy for policy in policies}
    by_subject: dict[Selector, list[tuple[str, Spec]]] = {}
    if any(policy.has_layer7 for policy in given.values()):
        for key, policy in given.items():
            for spec in policy.specs:
                by_subject.setdefault(spec.subject, []).append((key, spec))

    def pairs(key: str) -> Iterator[tuple[_KeyedRule, _KeyedRule]]:
        for spec in given[key].specs:
            own = _allow_rules([(key, spec)])
            others = _allow_rules((*by_subject.get(spec.subject, ()), *_overlapping_specs(spec, engine, given)))
            yield from product((each for each in own if each[1].layer7), others)
            yield from product((each for each in others if each[1].layer7), own)

    found = {key: {_describe_overlap(key, *pair) for pair in islice(pairs(key), _MAX_PAIRS)} - {""} for key in given}
    return {key: tuple(sorted(texts)[:_MAX_WARNINGS]) for key, texts in found.items() if texts}


def _overlapping_specs(spec: Spec, engine: Engine | None, given: Mapping[str, Policy]) -> Iterable[tuple[str, Spec]]:
    if engine is None:
        return ()
    subjects = islice((each for each in engine.select(spec.subject) if each in engine.subjects), _MAX_SUBJECTS)
    return {
        id(each): (key, each) for pod in subjects for key, each in engine.specs_of(pod) if key not in given
    }.values()


def _allow_rules(specs: Iterable[tuple[str, Spec]]) -> list[_KeyedRule]:
    rules = ((key, rule) for key, spec in specs for rule in spec.rules if not (rule.deny or rule.dns or spec.tier))
    return list(islice(rules, _MAX_ITEMS))


def _describe_overlap(key: str, limited: _KeyedRule, beside: _KeyedRule) -> str:
    rule, other = limited[1], beside[1]
    if rule.layer7 is None or rule is other or rule.egress != other.egress:
        return ""
    conflict = _find_conflict(rule.layer7, other.layer7) if other.layer7 else ""
    if (other.layer7 and not conflict) or not _share_ports(rule, other):
        return ""
    names = [each.path if of == key else f"{each.path} of {policy_name(of)}" for of, each in (limited, beside)]
    if conflict and (_includes_peers(rule, other) or _includes_peers(other, rule)):
        return f"{min(names)} and {max(names)} have a peer and port in common, but {conflict}"
    if _restricts_requests(rule.layer7) and not conflict and _includes_peers(other, rule):
        return f"the HTTP or TLS rules of {names[0]} restrict nothing where {names[1]} allows the same peer and port"
    return ""


def _restricts_requests(rule: Layer7Rule) -> bool:
    """Return False if a rule only observes, encrypts or changes headers."""
    limited = [each.method or each.path or each.host or not all(h.mismatch for h in each.headers) for each in rule.http]
    return expects_tls(rule) or (bool(limited) and all(limited))


def _find_conflict(one: Layer7Rule, other: Layer7Rule) -> str:
    if expects_tls(one) != expects_tls(other):
        return "only one of them requires TLS, so clients can also connect without it"
    if one.server_names and other.server_names:
        ours, theirs = one.server_names, other.server_names
        if not (_includes_name(ours, theirs) or _includes_name(theirs, ours)):
            return ""
    if bool(one.terminating) != bool(other.terminating):
        return "only one of them has terminatingTLS, so connections that match both are decrypted"
    if one.terminating != other.terminating:
        return "they differ in terminatingTLS, so only one of them applies to a server name"
    if bool(one.originating) != bool(other.originating):
        return "they differ in originatingTLS, so TLS is originated for the traffic of both"
    if one.originating != other.originating:
        return "they differ in originatingTLS, so only one of them applies to a request"
    return ""


def _includes_name(patterns: Iterable[str], others: Iterable[str]) -> bool:
    return any(matches(one, other.replace("*", "a")) for one, other in islice(product(patterns, others), _MAX_ITEMS))


def _includes_peers(wide: Rule, narrow: Rule) -> bool:
    """Return True if ``wide`` selects all the peers of at least one selector of ``narrow``."""
    if wide.peers is None:
        return narrow.peers != () or bool(narrow.fqdns or narrow.services)
    if _includes_name(wide.fqdns, narrow.fqdns) or not set(wide.services).isdisjoint(narrow.services):
        return True
    if narrow.fqdns:
        return not set(wide.peers).isdisjoint(WORLD)
    return any(_includes_selector(*pair) for pair in islice(product(wide.peers, narrow.peers or ()), _MAX_ITEMS))


def _includes_selector(wide: Selector, narrow: Selector) -> bool:
    if inner := _block_of(narrow):
        outer = _block_of(wide)
        return outer.holds(inner.cidr) if outer else wide in WORLD
    is_wider = set(wide.requirements) <= set(narrow.requirements)
    return is_wider and not wide.is_by_address and clusters_of(wide) == clusters_of(narrow)


def _block_of(selector: Selector) -> Block | None:
    """Return the addresses that a selector names by a prefix."""
    prefixes = [(each.operator, parse_prefix(each.key)) for each in selector.requirements if each.source == CIDR]
    holes = tuple(prefix for operator, prefix in prefixes if operator is Operator.ABSENT)
    return next((Block(prefix, holes) for operator, prefix in prefixes if operator is Operator.EXISTS), selector.block)


def _share_ports(one: Rule, other: Rule) -> bool:
    return other.ports is None or any(_ports_overlap(*pair) for pair in product(one.ports or (), other.ports))


def _ports_overlap(one: PortRange | NamedPort, other: PortRange | NamedPort) -> bool:
    if isinstance(one, PortRange) and isinstance(other, PortRange):
        return one.protocol == other.protocol and one.first <= other.last and other.first <= one.last
    return other in (one, PortRange(one.protocol))
