"""Merges HTTP and TLS rules into the entries that ``PolicyEntry.layer7`` describes.

The data plane uses a single such entry for a flow, so each entry has all rules that cover it. Ports
are not joined, because a rule for a neighbouring port must not change a connection's listener.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import chain, product
from typing import Final

import msgspec

from cilia.contracts.layer7 import MAX_NAMED_PEERS, Layer7, Layer7Rule, Unmatched
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import PROXY_PROTOCOL, PolicyEntry
from cilia.policy.engine.mapstate import (
    ALLOW,
    AUDITED_AUTH,
    AUDITED_DENY,
    AUTH,
    Entries,
    Match,
    RuleEntry,
    broader,
    intersect,
)

MAX_RULE_BYTES: Final = 200_000
"""Size of the rules of one entry, which must fit into a message of the bus."""
Listeners = frozenset[tuple[Match, Layer7]]
"""Distinct combinations of ports and rules. Each needs at least one listener of Envoy."""


def listeners_in(entries: Iterable[Entries]) -> Listeners:
    """Return the HTTP and TLS rules in some entries."""
    return frozenset((match, entry.layer7) for some in entries for match, entry in some.items() if entry.layer7)


def size_problem(rules: Collection[Layer7Rule]) -> str:
    """Return why some rules do not fit into one entry, or the empty string if they do."""
    if len({rule.fqdns for rule in rules if rule.fqdns}) > MAX_NAMED_PEERS:
        return f"more than {MAX_NAMED_PEERS} different toFQDNs lists have HTTP or TLS rules on one port; merge some"
    if len(msgspec.msgpack.encode(tuple(rules))) > MAX_RULE_BYTES:
        return f"the HTTP and TLS rules of one peer and port take more than {MAX_RULE_BYTES:,} bytes; use fewer rules"
    return ""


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
    of_peer, entries = _by_match(own), Entries()
    of_any = _by_match(any_peer) if of_peer else {}
    for match in of_peer | of_any:
        covering = (match, *broader(match))
        if not of_peer.keys().isdisjoint(covering):
            found = [each for some in (of_peer, of_any) for outer in covering for each in some.get(outer, ())]
            if any(each.layer7 for each in found):
                entries[match] = _entry(found, unmatched[match.egress], audited=audited)
    return entries


def _by_match(rule_entries: Iterable[RuleEntry]) -> dict[Match, list[RuleEntry]]:
    """Index the HTTP and TLS rules, and the audited denials that may overlap them."""
    found: dict[Match, list[RuleEntry]] = {}
    for each in rule_entries:
        if each.layer7 or (each.precedence == AUDITED_DENY and each.match.protocol in (0, IpProtocol.TCP)):
            found.setdefault(each.match._replace(protocol=PROXY_PROTOCOL), []).append(each)
    return found


def _entry(found: Collection[RuleEntry], unmatched: Unmatched, *, audited: bool) -> PolicyEntry:
    """Build an entry with the flags and the cookie of the strictest rule."""
    order = (AUDITED_DENY, AUTH, AUDITED_AUTH, ALLOW) if audited else (AUTH, AUDITED_DENY, AUDITED_AUTH, ALLOW)
    first = min(found, key=lambda each: (order.index(each.precedence), each.policy))
    return PolicyEntry(
        deny=first.precedence in (AUTH, AUDITED_AUTH),
        precedence=ALLOW,
        cookie=first.cookie,
        audit=audited if first.precedence == AUTH else first.precedence != ALLOW,
        layer7=_unite(frozenset((each.policy, each.layer7) for each in found if each.layer7), unmatched),
    )


@lru_cache(maxsize=256)
def _unite(sources: frozenset[tuple[str, Layer7Rule]], unmatched: Unmatched) -> Layer7:
    """Order rules by their policies' keys. If they do not fit, the result has no rules.

    Admission refuses such a result, so only a pod that appears after its policies can have it.
    """
    rules = tuple(rule for _, rule in sorted(sources, key=lambda each: (each[0], msgspec.msgpack.encode(each[1]))))
    return Layer7(() if size_problem(rules) else rules, unmatched)


def authenticate_plain_allows(own: Collection[RuleEntry], any_peer: Collection[RuleEntry]) -> Iterator[RuleEntry]:
    """Yield ordinary entries where a plain allow overlaps an HTTP rule that needs authentication.

    The plain allow keeps the flow away from Envoy, but it must not lift the requirement.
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
