"""Merges ``toFQDNs`` and DNS rules into policy map entries (``PolicyEntry.names``).

These entries are kept separate from those of L3/L4 rules. A broader allow rule does not replace
them, because a DNS rule also selects the DNS responses that supply addresses for ``toFQDNs``.
Adjacent ports are not merged into ranges, because the data plane looks up a DNS rule by its exact
port.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from cilia.contracts.layer7 import Layer7
from cilia.contracts.tables import NamePatterns, PolicyEntry
from cilia.model.dns.patterns import count_bytes
from cilia.model.policy.engine.layer7 import standalone_entries
from cilia.model.policy.engine.mapstate import ALLOW, Entries, Match, RuleEntry, expand_rule
from cilia.model.policy.engine.rules import Policy

MAX_RESOLVED_BYTES: Final = 600_000
"""Size from which an entry omits further patterns, because it must fit into one message of the bus.
Only a pod that appears after its policies were admitted can reach it. Its agent refuses and reports
the entry, which still exceeds ``MAX_LIST_BYTES``.
"""

NameLists = frozenset[NamePatterns]
"""Distinct lists of patterns. Each needs an automaton."""
_Source = tuple[str, int, tuple[str, ...]]
"""A policy's key and cookie, and the patterns of one of its rules."""


def merge_names(rule_entries: Iterable[RuleEntry]) -> Entries:
    """Return one entry for each match of the rule entries that have names, with all their names."""
    sources: dict[Match, set[_Source]] = {}
    for each in rule_entries:
        if each.names:
            sources.setdefault(each.match, set()).add((each.policy, each.cookie, each.names))
    return {match: _merge_patterns(frozenset(found)) for match, found in sources.items()}


def names_in(entries: Iterable[Entries]) -> NameLists:
    """Return the lists of patterns in some entries."""
    found = (_fqdns_of(entry.layer7) if entry.layer7 else entry.names for some in entries for entry in some.values())
    return frozenset(filter(None, found))


def _fqdns_of(layer7: Layer7) -> NamePatterns:
    return tuple(sorted({pattern: rule.cookie for rule in layer7.rules for pattern in rule.fqdns}.items()))


def names_by_spec(policy: Policy) -> set[NameLists]:
    """Return the lists that each spec needs by itself, taking its DNS rules' peers as distinct."""
    key, cookie, found = policy.key, policy.cookie, set[NameLists]()
    for spec in policy.all_specs:
        fqdns = (each for rule in spec.rules if rule.fqdns for each in expand_rule(rule, key, cookie, lambda _: ()))
        dns = {_merge_patterns(frozenset({(key, cookie, rule.dns)})).names for rule in spec.rules if rule.dns}
        if lists := names_in([merge_names(fqdns), standalone_entries(policy, spec)]) | dns:
            found.add(lists)
    return found


@lru_cache(maxsize=256)
def _merge_patterns(sources: frozenset[_Source]) -> PolicyEntry:
    """Build an entry that ports and groups share. The smallest policy key owns each pattern."""
    return merge_in_order(tuple(sorted(sources)))


@lru_cache(maxsize=256)
def merge_in_order(ordered: tuple[_Source, ...]) -> PolicyEntry:
    """Build an entry with the patterns of some rules. The first rule with a pattern owns it."""
    cookies, bytes_left = dict[str, int](), MAX_RESOLVED_BYTES
    for _, cookie, patterns in ordered:
        for pattern in patterns:
            if pattern not in cookies and (bytes_left := bytes_left - count_bytes(pattern)) >= 0:
                cookies[pattern] = cookie
    return PolicyEntry(deny=False, precedence=ALLOW, cookie=ordered[0][1], names=tuple(sorted(cookies.items())))
