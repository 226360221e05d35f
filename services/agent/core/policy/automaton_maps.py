"""Stores the automata that match DNS names against policy patterns in BPF maps.

bpf/maps/dns_pattern.h describes the layout.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final

import msgspec

from cilia.abi import maps
from cilia.abi.enums import AutomatonLimit
from cilia.abi.structs import AutomatonKey
from cilia.contracts.tables import NamePatterns, PolicyEntry
from cilia.kernel.datapath.objects import LoadedObject
from cilia.model.dns.automaton import Automaton, compile_patterns

ANY_PATTERN: Final = 0
"""Pattern hash that every automaton has. It is written last, so it marks a complete automaton."""


def automaton_id(names: NamePatterns) -> int:
    """Return the ID of the automaton for some patterns."""
    return int.from_bytes(blake2b(msgspec.msgpack.encode(names), digest_size=8).digest())


def entry_for(automaton: int) -> PolicyEntry:
    """Return the entry of cilia_policy that refers to an automaton."""
    return PolicyEntry(deny=False, precedence=automaton >> 32, cookie=automaton & 0xFFFF_FFFF)


def automaton_of(entry: PolicyEntry) -> int:
    """Return the automaton that an entry of cilia_policy refers to."""
    return entry.precedence << 32 | entry.cookie


def _pattern_hash(pattern: str | None) -> int:
    """Return the hash by which conntrack entries know a pattern. It must never change."""
    return 0 if pattern is None else int.from_bytes(blake2b(pattern.encode(), digest_size=4).digest()) or 1


@dataclass(slots=True)
class PackedAutomaton:
    """The map entries of one automaton."""

    pages: dict[AutomatonKey, bytes] = field(default_factory=dict)
    cookies: dict[AutomatonKey, int] = field(default_factory=dict)


def pack_automaton(names: NamePatterns) -> PackedAutomaton:
    """Compile patterns to map entries. A thousand patterns take about 0.2 s.

    Raises:
        TooManyStates: The automaton is too large.
    """
    automaton = compile_patterns(pattern for pattern, _ in names)
    cookies = {_pattern_hash(pattern): cookie for pattern, cookie in names} | {ANY_PATTERN: names[0][1]}
    return pack_results(automaton_id(names), automaton, map(_pattern_hash, automaton.patterns), cookies)


def pack_results(
    number: int, automaton: Automaton, results: Iterable[int], values: Mapping[int, int]
) -> PackedAutomaton:
    """Pack an automaton with a result for each state, and its values of cilia_dns_patterns."""
    states = [
        row.tobytes() + result.to_bytes(4, sys.byteorder)
        for row, result in zip(automaton.transitions, results, strict=True)
    ]
    packed, step = PackedAutomaton(), AutomatonLimit.PAGE_STATES
    for index, part in enumerate(automaton.parts):
        for page, start in enumerate(part[::step], index * AutomatonLimit.PART_PAGES):
            content = b"".join(states[start : min(start + step, part.stop)])
            packed.pages[AutomatonKey(number, page)] = content.ljust(maps.DNS_STATES.value.size, b"\0")
    packed.cookies = {AutomatonKey(number, part): values[part] for part in sorted(values, reverse=True)}
    return packed


@dataclass(slots=True)
class _StoredAutomaton:
    pages: list[AutomatonKey]
    patterns: list[AutomatonKey]
    digest: int
    is_complete: bool


class AutomatonMaps:
    """The maps cilia_dns_states and cilia_dns_patterns, with what an earlier agent left in them."""

    def __init__(self, objects: LoadedObject) -> None:
        self._states, self._patterns = objects.map(maps.DNS_STATES), objects.map(maps.DNS_PATTERNS)
        self._stored = self._read()

    def close(self) -> None:
        """Close the maps."""
        self._states.close()
        self._patterns.close()

    def ids(self) -> set[int]:
        """Return the IDs of all stored automata, including incomplete ones."""
        return set(self._stored)

    def is_complete(self, automaton: int) -> bool:
        """Return True if policy may refer to an automaton."""
        return automaton in self._stored and self._stored[automaton].is_complete

    def pages(self) -> int:
        """Return the number of entries in cilia_dns_states."""
        return sum(len(each.pages) for each in self._stored.values())

    def count_patterns(self) -> int:
        """Return the number of entries in cilia_dns_patterns."""
        return sum(len(each.patterns) for each in self._stored.values())

    def write(self, automaton: int, packed: PackedAutomaton) -> None:
        """Write an automaton, in place of a damaged copy.

        Raises:
            MapFull: It does not fit, and has been removed again.
        """
        self.delete(automaton)
        self._stored[automaton] = self._describe(automaton, packed)
        try:
            self._states.update_many(packed.pages.items())
            self._patterns.update_many(packed.cookies.items())
        except BaseException:
            self.delete(automaton)
            raise

    def delete(self, automaton: int) -> None:
        """Delete an automaton, if it exists."""
        if stored := self._stored.pop(automaton, None):
            self._patterns.delete_many(sorted(stored.patterns))  # ANY_PATTERN goes first
            self._states.delete_many(stored.pages)

    def may_have_drifted(self) -> bool:
        """Compare the digests of the maps. A concurrent write may cause a false alarm."""
        expected = sum(each.digest for each in list(self._stored.values()))
        return bool((self._states.digest() + self._patterns.digest() - expected) % (1 << 64))

    def find_damaged(self) -> set[int]:
        """Return the automata that another process has changed. They count as incomplete."""
        before, self._stored = self._stored, self._read()
        damaged = before.keys() - self._stored.keys()
        for number, stored in self._stored.items():
            if number not in before or before[number].digest != stored.digest:
                damaged.add(number)
            stored.is_complete = number not in damaged and before[number].is_complete
        return damaged

    def _read(self) -> dict[int, _StoredAutomaton]:
        found = defaultdict[int, PackedAutomaton](PackedAutomaton)
        for key, page in self._states.items():
            found[key.automaton].pages[key] = page
        for key, cookie in self._patterns.items():
            found[key.automaton].cookies[key] = cookie
        return {number: self._describe(number, packed) for number, packed in found.items()}

    def _describe(self, automaton: int, packed: PackedAutomaton) -> _StoredAutomaton:
        digest = self._states.digest_of(packed.pages.items()) + self._patterns.digest_of(packed.cookies.items())
        is_complete = bool(packed.pages) and AutomatonKey(automaton, ANY_PATTERN) in packed.cookies
        return _StoredAutomaton(list(packed.pages), list(packed.cookies), digest, is_complete)
