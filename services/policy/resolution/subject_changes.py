"""Encodes changes to a subject's resolved policy in bulk, for peers with identical changes.

A policy that allows thousands of identities changes as many rows per subject. The rows differ only
in the identity, so they are built from a byte template, thirty times faster than one by one.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import zip_longest
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, SubjectKey
from cilia.policy.engine.differences import Difference, key_of
from cilia.policy.engine.mapstate import Match
from cilia.table.changelog import MANY_SHARDS
from cilia.table.wire import BLOCK_ROWS, EMPTY, Block, Packed, encode, merge

ANYBODY: Final = Identity(0xF1E2D3C4B5A69788)
"""Number that no other field of a row can hold: it marks where a peer's stands."""


MANY: Final = 16_384
"""Rows of one revision from which on they are encoded without being made."""

Differences = Mapping[Identity, Difference]
"""Differences by subject; subjects under the same rules share theirs."""


@dataclass(frozen=True, slots=True)
class ResolvedChanges:
    """Changes of resolved policy by one revision: rows, or else by shard what they are made from.

    Attributes:
        subjects: The subjects that they concern.
        rows: Entries by key; None for one that is gone.
    """

    subjects: frozenset[Identity] = frozenset()
    rows: Mapping[SubjectKey, PolicyEntry | None] = field(default_factory=dict)
    packed: "Mapping[str, SubjectChanges]" = field(default_factory=dict)

    @property
    def count(self) -> int:
        """Number of rows, at most."""
        return len(self.rows) + sum(each.difference.count for each in self.packed.values())


NO_CHANGES: Final = ResolvedChanges()


@dataclass(frozen=True, slots=True, eq=False)
class SubjectChanges(Packed[tuple[SubjectKey, PolicyEntry | None]]):
    """Changes of one subject."""

    subject: Identity
    difference: Difference

    def __len__(self) -> int:
        return sum(len(each.before) + len(each.now) for each in self.difference.changes)

    def __iter__(self) -> Iterator[tuple[SubjectKey, PolicyEntry | None]]:
        for key, entry in self.difference.rows.items():
            yield SubjectKey(self.subject, key), entry

    def pack(self) -> Iterator[tuple[Block, Block]]:
        """Yield upserts and removes, as many of each as one message takes."""
        upserts: list[Block] = []
        removes: list[Block] = []
        for peers, match, entry in self.difference.matches():
            (removes if entry is None else upserts).extend(_pack(self.subject, peers, match, entry))
        yield from zip_longest(merge(upserts), merge(removes), fillvalue=EMPTY)


def _pack(subject: Identity, peers: Collection[Identity], match: Match, entry: PolicyEntry | None) -> Iterator[Block]:
    key = SubjectKey(subject, key_of(ANYBODY, match))
    before, _, after = encode(key if entry is None else (key, entry)).partition(encode(ANYBODY))
    for some in _encode_numbers(tuple(peers)):
        yield Block(len(some), before + (after + before).join(some) + after)


@lru_cache(maxsize=16)
def _encode_numbers(peers: tuple[Identity, ...]) -> list[tuple[bytes, ...]]:
    """Encode peers, BLOCK_ROWS at a time; subjects share them."""
    return [tuple(map(encode, peers[at : at + BLOCK_ROWS])) for at in range(0, len(peers), BLOCK_ROWS)]


def resolved_changes(differences: Differences) -> ResolvedChanges:
    """Return differences in the form that is the smaller."""
    subjects = frozenset(differences)
    shared = {id(each): each for each in differences.values()}
    counts = {name: each.count for name, each in shared.items()}
    if len(subjects) >= MANY_SHARDS or sum(counts[id(each)] for each in differences.values()) >= MANY:
        packed = {str(subject): SubjectChanges(subject, each) for subject, each in differences.items()}
        return ResolvedChanges(subjects, packed=packed)
    rows = {name: each.rows for name, each in shared.items()}
    return ResolvedChanges(
        subjects,
        {
            SubjectKey(subject, key): entry
            for subject, difference in differences.items()
            for key, entry in rows[id(difference)].items()
        },
    )
