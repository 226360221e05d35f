"""Compiles the DNS name patterns of policies into a state machine (DFA) for the BPF programs.

The automaton reads a name backwards, so patterns share the states of their common domains. A
pattern needs about one state for each character that it does not share.

Patterns such as ``*s3*.test`` could need a state for each subset of them that a name has matched so
far. Two measures prevent that:

- Patterns that are equal up to the first of several ``*`` in a label form a *family*. Once a name
  has matched one of them as far as that ``*``, the others cannot add a match, and are dropped.
- If the states still multiply, the patterns are divided into *parts*. Each part reads the name.
"""

import re
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from cilia.model.dns.patterns import EVERY_NAME, LABEL_CHARACTERS, SUBDOMAINS

MAX_STATES: Final = 65_536
"""Maximum number of states of one automaton. The data plane numbers them with 16 bits."""
MAX_STEPS: Final = 4_000_000
"""Maximum number of steps to compile one automaton. This limits a compilation to a few seconds."""
MAX_PARTS: Final = 256
"""Maximum number of parts of one automaton. Each part reads a name once."""
START_STATE: Final = 1
_STATES_PER_CHARACTER: Final = 4
"""A part with more states than this for each character of its patterns is too large."""
_SEVERAL_STARS: Final = re.compile(r"\*[^.*]+\*")

_SYMBOLS: Final = {character: symbol for symbol, character in enumerate(LABEL_CHARACTERS + ".")}
_DOT: Final = _SYMBOLS["."]
_OTHER_SYMBOL: Final = _DOT + 1


class TooManyStates(Exception):
    """Patterns need more than MAX_STATES states, MAX_PARTS parts, or MAX_STEPS steps to compile."""

    def __init__(self) -> None:
        super().__init__(
            f"the DNS name patterns of one port are too complex: matching them needs over {MAX_STATES:,} states "
            f"or {MAX_PARTS} passes over a name; use fewer patterns, or fewer '*' within one DNS label"
        )


@dataclass(frozen=True, slots=True)
class Automaton:
    """A compiled automaton. Each list has the states of all parts, one part after the other.

    State numbers count from the beginning of their part. State 0 never matches.
    """

    transitions: "list[array[int]]"
    """The next state for each symbol."""
    patterns: list[str | None]
    """The most specific of a state's ``matches``."""
    matches: list[tuple[str, ...]]
    """The patterns that match a name that ends in the state; of a family, at least one."""
    offsets: tuple[int, ...] = (0,)
    """The index at which each part begins."""

    @property
    def parts(self) -> list[range]:
        """The indices of each part's states."""
        return list(map(range, self.offsets, (*self.offsets[1:], len(self.transitions))))

    def read(self, name: str) -> Iterator[int]:
        """Yield the index of the state in which each part ends for a normalized name."""
        for offset in self.offsets:
            state = START_STATE
            for character in reversed(name):
                state = self.transitions[offset + state][_SYMBOLS.get(character, _OTHER_SYMBOL)]
            yield offset + state

    def match(self, name: str) -> str | None:
        """Return the pattern that the data plane finds for a normalized name."""
        return next((found for state in self.read(name) if (found := self.patterns[state]) is not None), None)


@dataclass(eq=False, slots=True)
class _Node:
    """A position in the trie of the reversed patterns."""

    repeats_below: int = 0
    """A wildcard stays at its node on all symbols below this one."""
    family: int = 0
    """Set from the last to the first ``*`` of the label in which a family's patterns differ."""
    rank: int = 0
    """Set at the first of these ``*``. Of a family, a state keeps only the highest rank."""
    literals: dict[int, "_Node"] = field(default_factory=dict)
    wildcards: dict[tuple[int, int, int], "_Node"] = field(default_factory=dict)
    pattern: str | None = None

    def add_wildcard(self, repeats_below: int, family: int = 0, rank: int = 0) -> "_Node":
        return self.wildcards.setdefault((repeats_below, family, rank), _Node(repeats_below, family, rank))

    def add_literal(self, character: str, family: int) -> "_Node":
        return self.literals.setdefault(_SYMBOLS[character], _Node(family=family))

    def with_wildcards(self) -> tuple["_Node", ...]:
        """Return the node and its wildcards, which may match nothing."""
        return self, *self.wildcards.values()


def _differing_span(text: str) -> range:
    """Return the indices from the first to the last ``*`` of the first label that has several."""
    found = _SEVERAL_STARS.search(text)
    return range(found.start(), text.rindex("*", 0, f"{text}.".index(".", found.start())) + 1) if found else range(0)


def _build_trie(patterns: Iterable[str], results: Mapping[str, int]) -> _Node:
    root, families = _Node(), dict[object, int]()
    for rank, pattern in enumerate(patterns, 1):
        if pattern == EVERY_NAME:
            root.add_wildcard(_OTHER_SYMBOL + 1).pattern = pattern
            continue
        node, span = root, _differing_span(pattern)
        number = families.setdefault((pattern[: span.start], results.get(pattern)), rank)
        for index in reversed(range(2 if pattern.startswith(SUBDOMAINS) else 0, len(pattern))):
            family = number if index in span else 0
            if pattern[index] == "*":
                node = node.add_wildcard(_DOT, family, rank if family and index == span.start else 0)
            else:
                node = node.add_literal(pattern[index], family)
        if pattern.startswith(SUBDOMAINS):
            node = node.add_wildcard(_OTHER_SYMBOL)  # no name starts with a dot, so a label follows
        node.pattern = pattern
    return root


def _best_pattern(matching: Iterable[str]) -> str | None:
    return min(matching, key=lambda each: ("*" in each, -len(each.replace("*", "")), each), default=None)


def compile_patterns(patterns: Iterable[str], results: Mapping[str, int] | None = None) -> Automaton:
    """Compile normalized patterns. Their order has no effect.

    Args:
        results: Patterns with different values here are never in one family, so that ``matches``
            has a pattern for each value that a name matches.

    Raises:
        TooManyStates: The automaton is too large for the data plane.
    """
    ordered = sorted(set(patterns), key=lambda each: (each.count("*"), each[::-1]))
    with suppress(TooManyStates):  # one part is fastest
        return _compile_part(ordered, results or {}, MAX_STATES)
    whole, offsets = Automaton([], [], []), []
    for part in _compile_parts(ordered, results or {}):
        offsets.append(len(whole.transitions))
        whole.transitions.extend(part.transitions)
        whole.patterns.extend(part.patterns)
        whole.matches.extend(part.matches)
        if len(offsets) > MAX_PARTS or len(whole.transitions) > MAX_STATES:
            raise TooManyStates
    return replace(whole, offsets=tuple(offsets))


def _compile_parts(patterns: Sequence[str], results: Mapping[str, int]) -> Iterator[Automaton]:
    """Double the patterns of each part while its states stay proportional to their characters."""
    while patterns:
        count, part = 1, _compile_part(patterns[:1], results, MAX_STATES)
        with suppress(TooManyStates):
            while count < len(patterns):
                more = patterns[: 2 * count]
                part = _compile_part(more, results, min(MAX_STATES, _STATES_PER_CHARACTER * sum(map(len, more))))
                count = len(more)
        yield part
        patterns = patterns[count:]


def _without_redundant(nodes: list[_Node]) -> frozenset[_Node]:
    """Drop the nodes whose family has a node that matches every name that they could match."""
    best = dict(sorted([(node.family, node.rank) for node in nodes if node.rank]))
    return frozenset([node for node in nodes if node.rank == best.get(node.family, 0)] if best else nodes)


def _compile_part(patterns: Sequence[str], results: Mapping[str, int], max_states: int) -> Automaton:
    """Compile patterns by subset construction."""
    states = [frozenset[_Node](), frozenset(_build_trie(patterns, results).with_wildcards())]
    numbers = {nodes: number for number, nodes in enumerate(states)}
    unvisited, steps = [0, START_STATE], 0

    def number_of(nodes: list[_Node]) -> int:
        nonlocal steps
        steps += len(nodes)
        if (known := numbers.get(frozenset(nodes))) is not None and steps <= MAX_STEPS:
            return known
        state = _without_redundant(nodes)
        number = numbers.setdefault(state, len(states))
        if number >= max_states or steps > MAX_STEPS:
            raise TooManyStates
        if number == len(states):
            states.append(state)
            unvisited.append(number)
        return number

    rows = {}
    while unvisited:  # depth first, so that the states of one name share pages in the kernel
        state = states[unvisited.pop()]
        loops = [node for node in state if node.repeats_below]
        in_label, on_dot, on_other = (
            [node for node in loops if symbol < node.repeats_below] for symbol in (0, _DOT, _OTHER_SYMBOL)
        )
        row = array("H", [number_of(in_label)] * _DOT + [number_of(on_dot), number_of(on_other)])
        targets: dict[int, list[_Node]] = {}
        for node in state:
            for symbol, child in node.literals.items():
                targets.setdefault(symbol, []).extend(child.with_wildcards())
        for symbol in sorted(targets):
            row[symbol] = number_of(targets[symbol] + (on_dot if symbol == _DOT else in_label))
        rows[state] = row
    matches = [tuple(sorted(node.pattern for node in state if node.pattern is not None)) for state in states]
    return Automaton([rows[state] for state in states], list(map(_best_pattern, matches)), matches)
