"""Checks that the DNS name patterns of a policy change fit into the BPF maps of every node.

An agent compiles each distinct list of patterns (``PolicyEntry.names``) into a state machine that
matches DNS names. It writes the new state machines before it removes the old ones, so both must
fit. This check compiles them too, which can take seconds. It therefore runs in a thread, does not
lock the policy engine, and caches the computed sizes.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Set
from dataclasses import dataclass
from functools import cache
from hashlib import blake2b
from math import ceil
from typing import Final, NamedTuple

from cilia.abi.enums import AutomatonLimit
from cilia.abi.maps import DNS_PATTERNS, DNS_STATES
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import NamePatterns, policy_cookie
from cilia.model.dns.automaton import TooManyStates, compile_patterns
from cilia.model.dns.patterns import size_problem
from cilia.model.policy.engine.names import NameLists
from cilia.runtime.errors import Refused

PAGE_STATES: Final = int(AutomatonLimit.PAGE_STATES)
MAX_NODE_STATES: Final = DNS_STATES.max_entries * PAGE_STATES
"""Maximum number of states on a node, with each automaton rounded up to a multiple of 11."""
MAX_NODE_PATTERNS: Final = DNS_PATTERNS.max_entries
"""Maximum number of DNS name patterns on a node."""
MAX_CACHED_SIZES: Final = 65_536


class NodePatterns(NamedTuple):
    """The pattern lists of a node's subjects, before and after a change."""

    before: frozenset[NameLists]
    after: frozenset[NameLists]


class NameUsage(NamedTuple):
    """States, in whole pages, and patterns of some automata."""

    states: int = 0
    patterns: int = 0

    @property
    def used_fraction(self) -> float:
        """The used fraction of a node's state map or pattern map, whichever is fuller."""
        return max(self.states / MAX_NODE_STATES, self.patterns / MAX_NODE_PATTERNS)


@dataclass(frozen=True, slots=True, eq=False)
class _Automaton:
    """A measured list of patterns. It is compared by identity, because the list is slow to hash."""

    usage: NameUsage
    cookies: Counter[int]
    problem: str


class TooManyNames(Refused):
    """The name patterns of a change do not fit into an automaton, or the automata into a node."""

    def __init__(self, policy: str, reason: str, patterns: int) -> None:
        super().__init__(Problem(ProblemCode.EXHAUSTED, f"{policy}: {reason}", field=policy, value=str(patterns)))
        self.policy, self.reason = policy, reason


class NameCapacity:
    """Forecasts the automata of changes."""

    def __init__(self) -> None:
        self._states: dict[bytes, int] = {}
        """Digest of some patterns -> their number of states; 0: too many."""

    def forecast(
        self, policies: Collection[str], specs: Iterable[NameLists], nodes: Mapping[NodeName, NodePatterns]
    ) -> dict[NodeName, NameUsage]:
        """Return the usage of each node after a change. An overflow may always be reduced.

        Args:
            policies: Keys of the changed policies.
            specs: The lists of each new spec, which must fit even if it selects no pod yet.

        Raises:
            TooManyNames: An automaton or a node would overflow.
        """
        keys = {policy_cookie(key): key for key in sorted(policies)}
        measure = cache(self._size_automaton)

        @cache
        def automata_of(lists: NameLists) -> frozenset[_Automaton]:
            return frozenset(map(measure, lists))

        for lists in specs:
            found, usage = set[_Automaton](), NameUsage()
            for automaton in map(measure, sorted(lists)):
                found.add(automaton)
                usage = _sum_usage((usage, automaton.usage))
                if automaton.problem or usage.used_fraction > 1:
                    break  # the rest need not be compiled
            _check("a node", keys, frozenset(), found)
        usages = {}
        for node in sorted(nodes):
            before, after = (set[_Automaton]().union(*map(automata_of, each)) for each in nodes[node])
            usages[node] = _check(node, keys, before, after)
        return usages

    def _size_automaton(self, names: NamePatterns) -> _Automaton:
        patterns, cookies = [pattern for pattern, _ in names], Counter(cookie for _, cookie in names)
        if problem := size_problem(patterns):
            return _Automaton(NameUsage(), cookies, problem)
        digest = blake2b(" ".join(patterns).encode(), digest_size=16).digest()
        states = self._states.get(digest)
        if states is None:
            if len(self._states) >= MAX_CACHED_SIZES:
                self._states.clear()
            states = self._states[digest] = _count_states(patterns)
        return _Automaton(NameUsage(states, len(names)), cookies, "" if states else str(TooManyStates()))


def _count_states(patterns: Iterable[str]) -> int:
    try:
        return sum(ceil(len(part) / PAGE_STATES) for part in compile_patterns(patterns).parts) * PAGE_STATES
    except TooManyStates:
        return 0


def _sum_usage(usages: Iterable[NameUsage]) -> NameUsage:
    return NameUsage(*map(sum, zip(*usages, strict=True)))


def _check(node: str, keys: Mapping[int, str], before: Set[_Automaton], after: Set[_Automaton]) -> NameUsage:
    added = after - before
    for each in added:
        if each.problem and not each.cookies.keys().isdisjoint(keys):
            others = " (other policies for the same pods and port count too)" if len(each.cookies) > 1 else ""
            raise TooManyNames(_largest_policy(keys, (each,)), each.problem + others, each.cookies.total())
    old, new, peak = (_sum_usage(each.usage for each in some) for some in (before, after, before | after))
    if peak.used_fraction > 1 and not (old.used_fraction > 1 and new.used_fraction <= old.used_fraction):
        reason = (
            f"{node} would need {peak.patterns:,} name patterns and {peak.states:,} automaton states during the "
            f"update, but the limits are {MAX_NODE_PATTERNS:,} and {MAX_NODE_STATES:,}; use fewer patterns"
        )
        raise TooManyNames(_largest_policy(keys, added), reason, peak.patterns)
    return new


def _largest_policy(keys: Mapping[int, str], automata: Iterable[_Automaton]) -> str:
    """Return the changed policy that has the most patterns in some automata."""
    cookies = sum((each.cookies for each in automata), Counter[int]())
    return keys[max(keys, key=cookies.__getitem__)]
