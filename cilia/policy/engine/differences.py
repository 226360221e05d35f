"""Represents changes to a subject's policy map as the old and new entries of its peers. No I/O.

All peers with the same change share one item.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.policy.engine.mapstate import Entries, Match


@dataclass(frozen=True, slots=True)
class PeersChanged:
    """Peers (or one set of peers, or any peer) whose entries changed alike."""

    peers: Collection[Identity]
    before: Entries
    now: Entries


@dataclass(frozen=True, slots=True)
class Difference:
    """Difference in a subject's map state.

    Keys and entries are made when they are asked for. Ask once, and keep the answer no longer than
    needed.
    """

    changes: tuple[PeersChanged, ...]

    @property
    def upserts(self) -> dict[PolicyKey, PolicyEntry]:
        """Entries that are new or say something else now."""
        return {key: entry for key, entry in self._rows() if entry is not None}

    @property
    def removes(self) -> tuple[PolicyKey, ...]:
        """Keys that are gone."""
        return tuple(key for key, entry in self._rows() if entry is None)

    @property
    def rows(self) -> dict[PolicyKey, PolicyEntry | None]:
        """Both; None stands for a key that is gone."""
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
        """Yield what changed by match, for all peers for whom it did alike; None: it is gone."""
        for change in self.changes:
            for match in change.before.keys() - change.now.keys():
                yield change.peers, match, None
            for match, entry in change.now.items():
                if change.before.get(match) != entry:
                    yield change.peers, match, entry

    @property
    def count(self) -> int:
        """Number of rows at most: keys that are gone, and entries of whom something changed."""
        return sum(len(each.peers) * (len(each.before) + len(each.now)) for each in self.changes)

    @property
    def growth(self) -> int:
        """Number of entries more than before; negative: less."""
        return sum(len(each.peers) * (len(each.now) - len(each.before)) for each in self.changes)

    def __bool__(self) -> bool:
        return bool(self.changes)


def key_of(identity: Identity, match: Match) -> PolicyKey:
    """Return the key of a peer's entry, or of a set's."""
    egress, protocol, port, bits = match
    return PolicyKey(egress, identity, protocol, port, bits)
