"""Finds versions of an identity's own rules and of the shared rules that hold together. No I/O.

A mix of two revisions could allow more than either, so both must be proven at one revision::

    own rules       changed at 40 |-----------| proven up to 47
    shared rules             changed at 45 |---------| proven up to 50     a *cut* at 47

One layer may change faster than the other's proofs arrive. The version that awaits a proof is
therefore kept, and gives a cut although it is no longer the newest.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.tables import PolicyEntry, PolicyKey, SubjectKey
from cilia.table.shard import SubscribedShard

if TYPE_CHECKING:
    from cilia.policy.engine.combination import OwnRules, SharedRules

SHARED: Final = str(SHARED_RULES)
_Shard = SubscribedShard[SubjectKey, PolicyEntry]


@dataclass(eq=False)
class Layer:
    """A copy of one version of a shard."""

    changed_at: tuple[int, int]
    rows: Mapping[PolicyKey, PolicyEntry]

    @cached_property
    def rules(self) -> "SharedRules":
        """The decoded rows of the shared layer."""
        from cilia.policy.engine.combination import SharedRules  # only the agents of a large cluster load it

        return SharedRules(self.rows)

    @cached_property
    def own_rules(self) -> "OwnRules":
        """The decoded rows of an identity's layer."""
        from cilia.policy.engine.combination import OwnRules

        return OwnRules(self.rows)


class Cut(NamedTuple):
    """Both layers of an identity at one sequence."""

    own: Layer
    shared: Layer
    sequence: int


class MissingProof(NamedTuple):
    """A shard that has to reach the position at which the other layer changed."""

    older: _Shard
    newer: Layer


class Cuts:
    """The cuts of layered shards, given a live view of the subscribed shards."""

    def __init__(self, shards: Mapping[str, _Shard]) -> None:
        self._shards = shards
        self._layers: dict[str, Layer] = {}
        self._missing: dict[str, MissingProof] = {}
        self._earlier: dict[str, Cut] = {}

    def are_aligned(self, shard: str) -> bool:
        """Return True if the newest versions of both layers are proven to hold at one position."""
        own, shared = self._shards[shard], self._shards.get(SHARED)
        return shared is not None and max(own.changed_at, shared.changed_at) <= min(own.position, shared.position)

    def has_earlier(self, shard: str) -> bool:
        """Return True if :meth:`take` has a cut even while the layers are not aligned."""
        return shard in self._earlier

    def advance(self, shard: str) -> MissingProof:
        """Use the proof that has arrived for unaligned layers, and return the one to wait for."""
        own, shared = self._shards[shard], self._shards[SHARED]
        if missing := self._missing.get(shard):
            older, newer = missing
            if older.position < newer.changed_at:
                return missing
            if older.changed_at <= newer.changed_at:
                layers = (self._copy(own), newer) if older is own else (newer, self._copy(shared))
                self._earlier[shard] = Cut(*layers, newer.changed_at[1])
        older, other = (own, shared) if own.position < shared.changed_at else (shared, own)
        missing = self._missing[shard] = MissingProof(older, self._copy(other))
        return missing

    def take(self, shard: str) -> Cut:
        """Return the newest cut of a shard that is aligned or has an earlier cut."""
        if not self.are_aligned(shard):
            return self._earlier.pop(shard)
        self._missing.pop(shard, None)
        self._earlier.pop(shard, None)
        own, shared = self._shards[shard], self._shards[SHARED]
        return Cut(self._copy(own), self._copy(shared), min(own.sequence, shared.sequence))

    def forget(self, shard: str) -> None:
        """Drop the copies for a shard that is no longer layered."""
        for store in (self._layers, self._missing, self._earlier):
            store.pop(shard, None)

    def _copy(self, known: _Shard) -> Layer:
        layer = self._layers.get(known.shard)
        if layer is None or layer.changed_at != known.changed_at:
            rows = {key.key: row for key, row in known.rows.items()}
            layer = self._layers[known.shard] = Layer(known.changed_at, rows)
        return layer
