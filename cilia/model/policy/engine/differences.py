"""Represents a change to an identity's policy map as each peer's old and new entries. No I/O.

A change that is the same for several peers is stored once.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.mapstate import Entries, Match


@dataclass(frozen=True, slots=True)
class PeersChanged:
    """Peers whose entries changed in the same way. A peer may also be a set or the wildcard."""

    peers: Collection[Identity]
    before: Entries
    now: Entries


@dataclass(frozen=True, slots=True)
class Difference:
    """The changes to one subject's policy map.

    Keys and entries are built on each access. Read them once, and do not keep the result.
    """

    changes: tuple[PeersChanged, ...]

    @property
    def upserts(self) -> dict[PolicyKey, PolicyEntry]:
        """Entries that were added or changed."""
        return {key: entry for key, entry in self._rows() if entry is not None}

    @property
    def removes(self) -> tuple[PolicyKey, ...]:
        """Keys that were removed."""
        return tuple(key for key, entry in self._rows() if entry is None)

    @property
    def rows(self) -> dict[PolicyKey, PolicyEntry | None]:
        """All changed keys with their new entries. A removed key maps to None."""
        return dict(self._rows())

    def _rows(self) -> Iterator[tuple[PolicyKey, PolicyEntry | None]]:
        for peers, match, entry in self.matches():
            yield from ((key_of(peer, match), entry) for peer in peers)

    def revert(self, state: dict[PolicyKey, PolicyEntry]) -> None:
        """Turn the state after this difference into the state before it."""
        for each in self.changes:
            for peer in each.peers:
                for match in each.now:
                    state.pop(key_of(peer, match), None)
                state.update((key_of(peer, match), entry) for match, entry in each.before.items())

    def matches(self) -> Iterator[tuple[Collection[Identity], Match, PolicyEntry | None]]:
        """Yield the peers, match and new entry of each change. None means a removed entry."""
        for change in self.changes:
            for match in change.before.keys() - change.now.keys():
                yield change.peers, match, None
            for match, entry in change.now.items():
                if change.before.get(match) != entry:
                    yield change.peers, match, entry

    @property
    def count(self) -> int:
        """Upper bound of the number of rows: all old and new entries of the changed peers."""
        return sum(len(each.peers) * (len(each.before) + len(each.now)) for each in self.changes)

    @property
    def growth(self) -> int:
        """Net number of added entries; negative if the map shrinks."""
        return sum(len(each.peers) * (len(each.now) - len(each.before)) for each in self.changes)

    def __bool__(self) -> bool:
        return bool(self.changes)


def key_of(identity: Identity, match: Match) -> PolicyKey:
    """Return the policy map key for a match and a peer or peer set."""
    egress, protocol, port, bits = match
    return PolicyKey(egress, identity, protocol, port, bits)
