"""Merges ``toFQDNs`` and DNS rules into the entries that ``PolicyEntry.names`` describes.

These entries are merged apart from ordinary ones. A broader allow does not replace them, because a
DNS rule also decides which answers a pod learns from. Their ports are not joined, because the data
plane looks a DNS rule up by its exact port.
"""

from collections.abc import Iterable
from functools import lru_cache

from cilia.contracts.tables import PolicyEntry
from cilia.policy.engine.mapstate import ALLOW, Entries, Match, RuleEntry

_Source = tuple[str, int, tuple[str, ...]]
"""A policy's key and cookie, and the patterns of one of its rules."""


def merge_names(rule_entries: Iterable[RuleEntry]) -> Entries:
    """Return one entry for each match of the rule entries that have names, with all their names."""
    sources: dict[Match, set[_Source]] = {}
    for each in rule_entries:
        if each.names:
            sources.setdefault(each.match, set()).add((each.policy, each.cookie, each.names))
    return {match: _unite(frozenset(found)) for match, found in sources.items()}


@lru_cache(maxsize=256)
def _unite(sources: frozenset[_Source]) -> PolicyEntry:
    """Build an entry that ports and groups share. The policy with the least key owns a pattern."""
    ordered = sorted(sources, reverse=True)
    cookies = {pattern: cookie for _, cookie, patterns in ordered for pattern in patterns}
    return PolicyEntry(deny=False, precedence=ALLOW, cookie=ordered[-1][1], names=tuple(sorted(cookies.items())))
