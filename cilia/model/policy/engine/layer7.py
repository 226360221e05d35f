"""Merges HTTP and TLS rules into policy map entries (``PolicyEntry.layer7``).

The data plane uses only one such entry for a flow, so each entry contains all rules for its
traffic. Adjacent ports are not merged into ranges, because adding a rule for one port must not move
another port's connections to a different Envoy listener.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from itertools import chain, product
from typing import Final

import msgspec
from msgspec import structs

from cilia.contracts.layer7 import MAX_NAMED_PEERS, Layer7, Layer7Rule, Unmatched
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import PROXY_PROTOCOL, PolicyEntry
from cilia.model.policy.engine.mapstate import (
    ALLOW,
    AUDITED_AUTH,
    AUDITED_DENY,
    AUTH,
    Entries,
    Match,
    RuleEntry,
    broader_matches,
    expand_rule,
    intersect,
)
from cilia.model.policy.engine.rules import Policy, Rule, Spec

MAX_RULE_BYTES: Final = 200_000
"""Maximum size in bytes of all HTTP and TLS rules for one pod, peer and port. They must fit into
one bus message.
"""
MAX_LISTENERS: Final = 512
"""Maximum number of combinations of port and rules for one pod; a port range counts up to 30 times.
See :data:`Listeners`.
"""
OVERFLOW_TEXT: Final = (
    f"the HTTP and TLS rules of one peer and port take more than {MAX_RULE_BYTES:,} bytes, or have more than "
    f"{MAX_NAMED_PEERS} different toFQDNs lists; use fewer rules"
)
Listeners = frozenset[tuple[Match, Layer7]]
"""Distinct combinations of ports and rules. Each needs at least one listener of Envoy."""


def listeners_in(entries: Iterable[Entries]) -> Listeners:
    """Return the HTTP and TLS rules in some entries."""
    return frozenset((match, entry.layer7) for some in entries for match, entry in some.items() if entry.layer7)


def fit_into_entry(rules: tuple[Layer7Rule, ...]) -> bool:
    """Return True if one entry can have all these rules."""
    named_peers = {rule.fqdns for rule in rules if rule.fqdns}
    return len(named_peers) <= MAX_NAMED_PEERS and len(msgspec.msgpack.encode(rules)) <= MAX_RULE_BYTES


def capacity_problem(before: Listeners, after: Listeners) -> str:
    """Return why a subject's change does not fit, or the empty string. An overflow may stay."""
    if any(not layer7.rules for _, layer7 in after - before):
        return OVERFLOW_TEXT
    if len(after) > max(MAX_LISTENERS, len(before)):
        return (
            f"a pod would have {len(after):,} combinations of port and HTTP or TLS rules; at most {MAX_LISTENERS} "
            "are allowed, so use fewer ports or peer selectors"
        )
    return ""


def standalone_entries(policy: Policy, spec: Spec) -> Entries:
    """Return the entries that a spec's rules for any peer and for names need by themselves."""
    rules = (rule for rule in spec.rules if rule.layer7 and (rule.peers is None or rule.fqdns))
    found = (each for rule in rules for each in expand_rule(rule, policy.key, policy.cookie, lambda _: ()))
    return merge_layer7(found, (), dict.fromkeys((False, True), Unmatched.DENY), audited=False)


def merge_layer7(
    own: Iterable[RuleEntry], any_peer: Iterable[RuleEntry], unmatched: Mapping[bool, Unmatched], *, audited: bool
) -> Entries:
    """Return a peer's entries under PROXY_PROTOCOL.

    Args:
        own: The peer's rule entries of all kinds.
        any_peer: The rule entries for any peer. They are repeated where the peer's hide them.
        unmatched: By direction, with True for egress.
        audited: The cluster is in audit mode.
    """
    of_peer, entries = _index_by_match(own), Entries()
    of_any = _index_by_match(any_peer) if of_peer else {}
    for match in of_peer | of_any:
        covering = (match, *broader_matches(match))
        if not of_peer.keys().isdisjoint(covering):
            found = [each for some in (of_peer, of_any) for outer in covering for each in some.get(outer, ())]
            if any(each.layer7 for each in found):
                entries[match] = _build_entry(found, unmatched[match.egress], audited=audited)
    return entries


def _index_by_match(rule_entries: Iterable[RuleEntry]) -> dict[Match, list[RuleEntry]]:
    """Index the HTTP and TLS rules, and the audited denials that may overlap them."""
    found: dict[Match, list[RuleEntry]] = {}
    for each in rule_entries:
        if each.layer7 or (each.precedence == AUDITED_DENY and each.match.protocol in (0, IpProtocol.TCP)):
            found.setdefault(each.match._replace(protocol=PROXY_PROTOCOL), []).append(each)
    return found


def _build_entry(found: Collection[RuleEntry], unmatched: Unmatched, *, audited: bool) -> PolicyEntry:
    """Build an entry with the flags and the cookie of the strictest rule."""
    order = (AUDITED_DENY, AUTH, AUDITED_AUTH, ALLOW) if audited else (AUTH, AUDITED_DENY, AUDITED_AUTH, ALLOW)
    first = min(found, key=lambda each: (order.index(each.precedence), each.policy))
    return PolicyEntry(
        deny=first.precedence in (AUTH, AUDITED_AUTH),
        precedence=ALLOW,
        cookie=first.cookie,
        audit=audited if first.precedence == AUTH else first.precedence != ALLOW,
        layer7=_merge_rules(frozenset((each.policy, each.layer7) for each in found if each.layer7), unmatched),
    )


@lru_cache(maxsize=256)
def _merge_rules(sources: frozenset[tuple[str, Layer7Rule]], unmatched: Unmatched) -> Layer7:
    """Order rules by their policies' keys. If they do not fit, the result has no rules.

    Admission refuses such a result, so only a pod that appears after its policies can have it.
    """
    rules = tuple(rule for _, rule in sorted(sources, key=lambda each: (each[0], msgspec.msgpack.encode(each[1]))))
    if fit_into_entry(rules):
        return Layer7(rules, unmatched)
    return Layer7((), Unmatched.DENY if any(rule.protects_traffic for rule in rules) else unmatched)


def authenticate_plain_allows(own: Collection[RuleEntry], any_peer: Collection[RuleEntry]) -> Iterator[RuleEntry]:
    """Yield ordinary entries where a plain allow overlaps an HTTP rule that needs authentication.

    On a node of an earlier release, the plain allow keeps the flow away from the HTTP rule's entry.
    """
    own_needs, any_needs = (
        [each for each in some if each.layer7 and each.precedence != ALLOW] for some in (own, any_peer)
    )
    own_allows, any_allows = (
        [each for each in some if each.cookie and each.precedence in (ALLOW, AUDITED_AUTH)] for some in (own, any_peer)
    )
    for need, allow in chain(product(own_needs, own_allows + any_allows), product(any_needs, own_allows)):
        if match := intersect(need.match._replace(protocol=IpProtocol.TCP), allow.match):
            yield need._replace(match=match, layer7=None)


# Applies the setting ``http_normalize_path`` to the rules, so that nodes and ``explain`` agree.


def with_raw_paths(policy: Policy) -> Policy:
    """Return a policy whose HTTP rules match paths as the client sent them."""

    def mark(rule: Rule) -> Rule:
        return replace(rule, layer7=structs.replace(rule.layer7, raw_paths=True)) if rule.layer7 else rule

    return replace(policy, specs=tuple(replace(spec, rules=tuple(map(mark, spec.rules))) for spec in policy.specs))
