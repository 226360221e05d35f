"""Compiles the DNS name patterns of policies into a state machine (DFA) for the BPF programs.

The automaton reads a name backwards, so patterns share the states of their common domains. A
pattern needs about one state for each character that it does not share. The number of states grows
much faster if patterns have several ``*`` in one DNS label.
"""

from array import array
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from cilia.dns.patterns import EVERY_NAME, LABEL_CHARACTERS, SUBDOMAINS

MAX_STATES: Final = 65_536
"""Maximum number of states of one automaton. The data plane numbers them with 16 bits."""
MAX_STEPS: Final = 4_000_000
"""Maximum number of steps to compile one automaton. This limits a compilation to a few seconds."""
START: Final = 1

_SYMBOLS: Final = {character: symbol for symbol, character in enumerate(LABEL_CHARACTERS + ".")}
_DOT: Final = _SYMBOLS["."]
_OTHER: Final = _DOT + 1


class TooManyStates(Exception):
    """Patterns need more than MAX_STATES states, or more than MAX_STEPS steps to compile."""

    def __init__(self) -> None:
        super().__init__(
            f"the DNS name patterns of one port are too complex: matching them needs over {MAX_STATES:,} states; "
            "use fewer patterns, or fewer '*' within one DNS label"
        )


@dataclass(frozen=True, slots=True)
class Automaton:
    """A compiled automaton. Each list is indexed by state number. State 0 never matches."""

    transitions: "list[array[int]]"
    """The next state for each symbol."""
    patterns: list[str | None]
    """The most specific pattern that matches a name that ends in the state."""
    matches: list[tuple[str, ...]]
    """All patterns that match a name that ends in the state."""

    def match(self, name: str) -> str | None:
        """Return the most specific pattern that matches a normalized name."""
        state = START
        for character in reversed(name):
            state = self.transitions[state][_SYMBOLS.get(character, _OTHER)]
        return self.patterns[state]


@dataclass(eq=False, slots=True)
class _Node:
    """A position in the trie of the reversed patterns."""

    repeats_below: int = 0
    """A wildcard stays at its node on all symbols below this one."""
    literals: dict[int, "_Node"] = field(default_factory=dict)
    wildcards: dict[int, "_Node"] = field(default_factory=dict)
    pattern: str | None = None

    def add_wildcard(self, repeats_below: int) -> "_Node":
        return self.wildcards.setdefault(repeats_below, _Node(repeats_below))

    def add_literal(self, character: str) -> "_Node":
        return self.literals.setdefault(_SYMBOLS[character], _Node())

    def entered(self) -> tuple["_Node", ...]:
        """Return the node and its wildcards, which may match nothing."""
        return self, *self.wildcards.values()


def _build_trie(patterns: Iterable[str]) -> _Node:
    root = _Node()
    for pattern in patterns:
        if pattern == EVERY_NAME:
            root.add_wildcard(_OTHER + 1).pattern = pattern
            continue
        node = root
        for character in reversed(pattern.removeprefix("**")):
            node = node.add_wildcard(_DOT) if character == "*" else node.add_literal(character)
        if pattern.startswith(SUBDOMAINS):
            node = node.add_wildcard(_OTHER)  # no name starts with a dot, so a label follows
        node.pattern = pattern
    return root


def _best_pattern(matching: Iterable[str]) -> str | None:
    return min(matching, key=lambda each: ("*" in each, -len(each.replace("*", "")), each), default=None)


def compile_patterns(patterns: Iterable[str]) -> Automaton:
    """Compile normalized patterns, by subset construction. Their order has no effect.

    Raises:
        TooManyStates: The automaton is too large for the data plane.
    """
    states = [frozenset[_Node](), frozenset(_build_trie(patterns).entered())]
    numbers = {nodes: number for number, nodes in enumerate(states)}
    unvisited, steps = [0, START], 0

    def number_of(nodes: list[_Node]) -> int:
        nonlocal steps
        steps += len(nodes)
        state = frozenset(nodes)
        number = numbers.setdefault(state, len(states))
        if number == MAX_STATES or steps > MAX_STEPS:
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
            [node for node in loops if symbol < node.repeats_below] for symbol in (0, _DOT, _OTHER)
        )
        row = array("H", [number_of(in_label)] * _DOT + [number_of(on_dot), number_of(on_other)])
        targets: dict[int, list[_Node]] = {}
        for node in state:
            for symbol, child in node.literals.items():
                targets.setdefault(symbol, []).extend(child.entered())
        for symbol in sorted(targets):
            row[symbol] = number_of(targets[symbol] + (on_dot if symbol == _DOT else in_label))
        rows[state] = row
    matches = [tuple(sorted(node.pattern for node in state if node.pattern is not None)) for state in states]
    return Automaton([rows[state] for state in states], list(map(_best_pattern, matches)), matches)
