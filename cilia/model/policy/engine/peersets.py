"""Keeps BPF policy maps small, by letting peers with the same rules share their entries.

10,000 peers with 200 ports each would need two million entries. A *peer set* needs 10,200: one per
port, and one per peer that points to the set.

Rules for all pods need no per-pod entries, because a pod without its own entry belongs to the set
EVERY_POD. Similarly, one entry covers all pods of a remote cluster that are in no set.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from itertools import count
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from cilia.contracts.ids import Identity
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry
from cilia.model.policy.engine.mapstate import NO_ENTRIES, Entries, Match

HASH_BITS = 31
C = TypeVar("C")
"""Class of peers that have the same entries."""


class DirectionEntries(NamedTuple):
    """A peer's entries in one direction. ``number`` is the ID of their set, or 0 without a set."""

    egress: bool
    number: int
    content: bytes
    entries: Entries
    remoteness: int


@dataclass(frozen=True, slots=True)
class PeerEntries:
    """A peer's entries, and the rows that represent them in the policy map.

    Attributes:
        parts: The entries by direction, without those that apply to every pod.
        rows: The rows under the peer's own identity, provided that no set IDs collide.
    """

    parts: tuple[DirectionEntries, ...]
    rows: Entries


NO_PEER_ENTRIES: Final = PeerEntries((), NO_ENTRIES)


def split_by_direction(
    entries: Entries, of_every_pod: Entries = NO_ENTRIES, remoteness: int = 0, *, listed: Collection[bool] = ()
) -> PeerEntries:
    """Split a peer's entries into those stored under a peer set and those stored under the peer.

    Args:
        of_every_pod: The entries that apply if the peer has no rows of its own.
        remoteness: Non-zero for pods of a remote cluster, whose entries are always in a set.
        listed: Directions (True for egress) in which the peer joins a set that no unknown pod is
            in, even an empty one. Agents then subscribe to its addresses.
    """
    parts = tuple(
        part
        for egress in (False, True)
        for part in _direction_entries(entries, of_every_pod, egress, remoteness, is_listed=egress in listed)
    )
    return PeerEntries(parts, _rows(parts, {})) if parts else NO_PEER_ENTRIES


def in_direction(entries: Entries, *, egress: bool) -> Entries:
    """Return the entries for one direction."""
    return {match: entry for match, entry in entries.items() if match.egress is egress}


def _direction_entries(
    entries: Entries, of_every_pod: Entries, egress: bool, remoteness: int, *, is_listed: bool
) -> Iterator[DirectionEntries]:
    own, others = in_direction(entries, egress=egress), in_direction(of_every_pod, egress=egress)
    if own == others and not is_listed:
        return
    everything = Match(egress, 0, 0, 0)
    is_large = any(entry.names or entry.layer7 for entry in own.values())  # too large to repeat for each peer
    if not (remoteness or is_large or is_listed) and len(own) == 1 and (not others or everything in own):
        yield DirectionEntries(egress, 0, b"", own, 0)
        return
    content = msgspec.msgpack.encode([(match, _hashed_fields(own[match])) for match in sorted(own)])
    if is_listed:
        content += b"listed"
    digest = int.from_bytes(blake2b(content, digest_size=4).digest(), "big")
    yield DirectionEntries(egress, FIRST_PEER_SET | digest & (1 << HASH_BITS) - 1, content, own, remoteness)


def _hashed_fields(entry: PolicyEntry) -> tuple[object, ...]:
    """Leave empty fields out, so that releases without them compute the same ID."""
    fields = entry.deny, entry.precedence, entry.cookie, entry.audit, entry.peer_set
    if entry.layer7:
        return (*fields, entry.layer7)
    return (*fields, entry.names) if entry.names else fields


def _rows(parts: Iterable[DirectionEntries], moved: Mapping[bytes, int]) -> Entries:
    rows: Entries = {}
    for egress, number, content, entries, remoteness in parts:
        if number:
            peer_set = moved.get(content, number)
            rows[Match(egress, 0, 0, 0)] = PolicyEntry(deny=False, precedence=remoteness, peer_set=peer_set)
        else:
            rows.update(entries)
    return rows


@dataclass(frozen=True, slots=True)
class Layout(Generic[C]):
    """The entries of peer classes, arranged as they are stored in a policy map.

    Attributes:
        rows: The entries under each peer of a class. A class without entries is left out.
        sets: The entries that the members of each set share, by set ID.
    """

    rows: Mapping[C, Entries]
    sets: Mapping[Identity, Entries]

    @property
    def shared(self) -> int:
        """Number of entries that sets hold."""
        return sum(map(len, self.sets.values()))


def lay_out(classes: Mapping[C, PeerEntries], of_every_pod: Entries = NO_ENTRIES) -> Layout[C]:
    """Arrange the entries of peer classes into rows and sets, and resolve colliding set IDs.

    Except for EVERY_POD, a set's ID is a hash of its entries, so that every replica computes the
    same ID. On a hash collision, one of the sets takes the first free ID.
    """
    hashed: dict[int, dict[bytes, Entries]] = {}
    for peer in classes.values():
        for _, number, content, entries, _ in peer.parts:
            if number:
                hashed.setdefault(number, {})[content] = entries
    moved = _renumber_sets(hashed)
    sets = {
        Identity(moved.get(content, number)): entries
        for number, found in hashed.items()
        for content, entries in found.items()
    }
    if of_every_pod:
        sets[Identity(EVERY_POD)] = of_every_pod
    rows = {each: _rows(peer.parts, moved) if moved else peer.rows for each, peer in classes.items() if peer.parts}
    return Layout(rows, sets)


def _renumber_sets(hashed: Mapping[int, Collection[bytes]]) -> Mapping[bytes, int]:
    """Return a free ID for each set whose hash another set uses, by the set's content."""
    colliding = sorted((number, sorted(found)) for number, found in hashed.items() if len(found) > 1)
    free = (number for number in count(FIRST_PEER_SET) if number not in hashed)
    return {content: next(free) for _, found in colliding for content in found[1:]}
