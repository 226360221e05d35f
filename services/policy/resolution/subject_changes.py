"""Encodes many similar changes of policy map entries quickly, for sending to the agents.

A policy that allows thousands of peer identities changes thousands of entries for each identity
that it applies to (each *subject*). Those entries differ only in the peer identity. They are
therefore built from a byte template, which is thirty times faster than encoding them one by one.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import zip_longest
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, SubjectKey
from cilia.model.policy.engine.differences import Difference, key_of
from cilia.model.policy.engine.mapstate import Match
from cilia.model.policy.engine.shifts import Shift
from cilia.table.changelog import MANY_SHARDS
from cilia.table.wire import BLOCK_ROWS, EMPTY, Block, Packed, encode, merge

PLACEHOLDER_PEER: Final = Identity(0xF1E2D3C4B5A69788)
"""The placeholder for the peer in a row's byte template. No other field can have this value."""


PACKING_THRESHOLD: Final = 16_384
"""If a revision changes at least this many rows, they are encoded from templates."""

Differences = Mapping[Identity, Difference]
"""Differences by subject. Subjects with the same rules share one object."""


@dataclass(frozen=True, slots=True)
class ResolvedChanges:
    """One revision's changes to resolved policy, either as ``rows`` or ``packed`` by shard.

    Attributes:
        subjects: The changed shards.
        layered: The subjects that the change of the shared rules, if any, may affect.
        rows: The new entries by key. A removed key maps to None.
        shift: The permissions that the revision's rules may grant or withdraw.
    """

    subjects: frozenset[Identity] = frozenset()
    rows: Mapping[SubjectKey, PolicyEntry | None] = field(default_factory=dict)
    packed: "Mapping[str, SubjectChanges]" = field(default_factory=dict)
    layered: frozenset[Identity] = frozenset()
    shift: Shift = field(default_factory=Shift)

    @property
    def count(self) -> int:
        """An upper bound of the number of rows."""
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
        """Yield blocks of upserts and removes, each of which fits into one message."""
        upserts: list[Block] = []
        removes: list[Block] = []
        for peers, match, entry in self.difference.matches():
            (removes if entry is None else upserts).extend(_pack(self.subject, peers, match, entry))
        yield from zip_longest(merge(upserts), merge(removes), fillvalue=EMPTY)


def _pack(subject: Identity, peers: Collection[Identity], match: Match, entry: PolicyEntry | None) -> Iterator[Block]:
    key = SubjectKey(subject, key_of(PLACEHOLDER_PEER, match))
    before, _, after = encode(key if entry is None else (key, entry)).partition(encode(PLACEHOLDER_PEER))
    for some in _encode_peers(tuple(peers)):
        yield Block(len(some), before + (after + before).join(some) + after)


@lru_cache(maxsize=16)
def _encode_peers(peers: tuple[Identity, ...]) -> list[tuple[bytes, ...]]:
    """Encode peers, BLOCK_ROWS at a time; subjects share them."""
    return [tuple(map(encode, peers[at : at + BLOCK_ROWS])) for at in range(0, len(peers), BLOCK_ROWS)]


def resolved_changes(differences: Differences, layered: frozenset[Identity] = frozenset()) -> ResolvedChanges:
    """Return a small change as rows, and a large change in packed form."""
    subjects = frozenset(differences)
    shared = {id(each): each for each in differences.values()}
    counts = {name: each.count for name, each in shared.items()}
    if len(subjects) >= MANY_SHARDS or sum(counts[id(each)] for each in differences.values()) >= PACKING_THRESHOLD:
        packed = {str(subject): SubjectChanges(subject, each) for subject, each in differences.items()}
        return ResolvedChanges(subjects, packed=packed, layered=layered)
    rows = {name: each.rows for name, each in shared.items()}
    return ResolvedChanges(
        subjects,
        {
            SubjectKey(subject, key): entry
            for subject, difference in differences.items()
            for key, entry in rows[id(difference)].items()
        },
        layered=layered,
    )
