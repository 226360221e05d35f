"""Finds which ``toFQDNs`` rules with HTTP or TLS restrictions can match the same IP address.
No I/O.

Each such combination of rules needs its own Envoy listener. A combination is stored as a bit mask,
with one bit for each distinct list of DNS name patterns.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache, reduce
from itertools import chain, islice
from operator import or_
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import ProxyRule
from cilia.contracts.layer7 import MAX_NAMED_PEERS, Layer7
from cilia.model.dns.automaton import Automaton, TooManyStates, compile_patterns

MAX_COMBINATIONS: Final = 128
"""Maximum number of distinct combinations of ``toFQDNs`` lists that individual DNS names match."""
MAX_UNIONS: Final = 32
"""Further combinations, for addresses that several names share. That covers five lists in full."""

NameLists = tuple[tuple[str, ...], ...]


@dataclass(frozen=True, slots=True)
class FqdnCombinations:
    """An automaton, the bits of each of its states, and all combinations that get a listener."""

    automaton: Automaton
    bits: list[int]
    listed: list[int]
    is_truncated: bool
    """An address can need a combination that is not listed."""
    covers_each_name: bool
    """Only an address with several names can need a combination that is not listed."""


def name_lists(policy: Layer7) -> NameLists:
    """Return the distinct lists of patterns, in the order of their bits.

    Lists with TLS or header actions come last, so they win if a combination has no listener.
    """
    ranks: dict[tuple[str, ...], tuple[bool, ...]] = {}
    for rule in policy.rules:
        has_actions = any(header.mismatch for http in rule.http for header in http.headers)
        rank = bool(rule.originating), bool(rule.terminating), has_actions
        ranks[rule.fqdns] = max(rank, ranks.get(rule.fqdns, ()))
    return tuple(sorted(filter(None, ranks), key=lambda each: (ranks[each], each)))


def protecting_bits(policy: Layer7) -> int:
    """Return the bits of the lists whose rules no connection may miss."""
    protecting = {rule.fqdns for rule in policy.rules if rule.protects_traffic}
    return sum(1 << bit for bit, each in enumerate(name_lists(policy)) if each in protecting)


def rules_by_names(policy: Layer7, names: Mapping[NameLists, FqdnCombinations]) -> dict[int, Layer7]:
    """Return the rules for each combination of an entry's lists, and for ``ProxyRule.CLOSING``."""
    if not (lists := name_lists(policy)):
        return {0: policy}
    bit_of, found = {patterns: 1 << bit for bit, patterns in enumerate(lists)}, {}
    for bits in (0, *names[lists].listed):
        matching = (rule for rule in policy.rules if not rule.fqdns or bits & bit_of[rule.fqdns])
        if rules := tuple(replace(rule, fqdns=()) for rule in matching):
            found[bits] = replace(policy, rules=rules)
    if protecting_bits(policy) and names[lists].is_truncated:
        found[int(ProxyRule.CLOSING)] = Layer7(())
    return found


@lru_cache(maxsize=16)
def find_combinations(lists: NameLists) -> FqdnCombinations:
    """Compile lists of patterns. A thousand patterns take about 0.2 s.

    Raises:
        TooManyStates: There are too many patterns, or they overlap in too many ways.
    """
    sets = list(map(frozenset, lists))
    results = {each: sum(1 << bit for bit, some in enumerate(sets) if each in some) for each in chain(*lists)}
    automaton = compile_patterns(results, results)
    bits = [reduce(or_, map(results.__getitem__, matches), 0) for matches in automaton.matches]
    single = sorted(set(bits) - {0})
    limit = len(single) + MAX_UNIONS
    if is_sampled := len(single) > MAX_COMBINATIONS or len(automaton.parts) > 1:
        # Lists such as `*s3*` and `*ecr*` overlap in every way. Start from a plain name for each
        # pattern, so that only names that match many lists at once lack a listener.
        examples = (automaton.read(pattern.replace("*", "_")) for pattern in results)
        single = sorted({reduce(or_, map(bits.__getitem__, states)) for states in examples} - {0})
        limit = MAX_COMBINATIONS + MAX_UNIONS
    if len(lists) > MAX_NAMED_PEERS or len(single) > MAX_COMBINATIONS:
        raise TooManyStates
    listed = single.copy()
    for known in listed:  # it grows, so pairs come before triples
        unions = sorted({known | other for other in single}.difference(listed))
        listed.extend(islice(unions, limit - len(listed)))
    is_truncated = (is_sampled or len(listed) == limit) and len(listed) < (1 << len(lists)) - 1
    return FqdnCombinations(automaton, bits, listed, is_truncated, not (is_sampled and is_truncated))
