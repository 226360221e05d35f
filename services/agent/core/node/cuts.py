"""Finds versions of an identity's own rules and of the shared rules that hold together. No I/O.

A mix of two revisions could allow more than either, so both must be proven at one revision::

    own rules       changed at 40 |-----------| proven up to 47
    shared rules             changed at 45 |---------| proven up to 50     a *cut* at 47

One layer may change faster than the other's proofs arrive. The version that awaits a proof is
therefore kept, and gives a cut although it is no longer the newest.

If both layers change that fast, a change overtakes each proof. The shard is then *contested*, and
one request fetches both layers. Its response is a cut, however late it arrives, because it is
applied to copies from the time of the request.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.shared_rules import SHARED_RULES, is_layered
from cilia.contracts.tables import PolicyEntry, PolicyKey, SubjectKey
from cilia.table.shard import Snapshot, SubscribedShard

if TYPE_CHECKING:
    from cilia.model.policy.engine.combination import OwnRules, SharedRules

SHARED: Final = str(SHARED_RULES)
_Shard = SubscribedShard[SubjectKey, PolicyEntry]


@dataclass(eq=False)
class Layer:
    """A copy of one version of a shard."""

    changed_at: tuple[int, int]
    rows: Mapping[PolicyKey, PolicyEntry]

    def updated(self, snapshot: Snapshot[SubjectKey, PolicyEntry]) -> "Layer":
        """Return the version at a snapshot that was requested when this version was the newest."""
        if snapshot.since and not (snapshot.upserts or snapshot.removes):
            return self
        rows = dict(self.rows) if snapshot.since else {}
        for key in snapshot.removes:
            rows.pop(key.key, None)
        rows.update((key.key, row) for key, row in snapshot.upserts.items())
        return Layer((abs(snapshot.epoch), snapshot.sequence), rows)

    @cached_property
    def rules(self) -> "SharedRules":
        """The decoded rows of the shared layer."""
        from cilia.model.policy.engine.combination import SharedRules  # only the agents of a large cluster load it

        return SharedRules(self.rows)

    @cached_property
    def own_rules(self) -> "OwnRules":
        """The decoded rows of an identity's layer."""
        from cilia.model.policy.engine.combination import OwnRules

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
        self.contested: set[str] = set()
        self._requested: dict[str, Layer] = {}
        """The versions at the time of the joint request, of the shards that still need it."""

    @property
    def has_shared_layer(self) -> bool:
        """Whether the shared shard is loaded, and not from a replica with the flat form."""
        return SHARED in self._shards and self._shards[SHARED].epoch < 0

    def are_aligned(self, shard: str) -> bool:
        """Return True if the newest versions of both layers are proven to hold at one position."""
        if not self.has_shared_layer:
            return False
        own, shared = self._shards[shard], self._shards[SHARED]
        return max(own.changed_at, shared.changed_at) <= min(own.position, shared.position)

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
                self._end_search(shard)
                self._earlier[shard] = Cut(*layers, newer.changed_at[1])
            else:
                self.contested.add(shard)
        older, other = (own, shared) if own.position < shared.changed_at else (shared, own)
        missing = self._missing[shard] = MissingProof(older, self._copy(other))
        return missing

    def begin_joint_request(self) -> SnapshotRequest | None:
        """Return a request for both layers of the contested shards, if there are any."""
        if not self.has_shared_layer:
            return None
        shared = self._shards[SHARED]
        known = [each for each in map(self._shards.get, sorted(self.contested)) if each and each.epoch == shared.epoch]
        if not known:
            return None
        self._requested = {each.shard: self._copy(each) for each in (shared, *known)}
        sequences = [each.sequence for each in (shared, *known)]
        return SnapshotRequest(
            shared.epoch, min(sequences), max(sequences), tuple(self._requested), combines_rules=True
        )

    def end_joint_request(
        self, request: SnapshotRequest, response: Mapping[str, Snapshot[SubjectKey, PolicyEntry]]
    ) -> None:
        """Keep the cuts of a response. Feed it to the shards first, so no later cut is older."""
        before, self._requested = self._requested, {}
        if (head := response.get(SHARED)) is None or head.epoch != request.epoch or head.sequence < request.at_least:
            return
        shared, position = before.pop(SHARED).updated(head), (abs(head.epoch), head.sequence)
        for shard in before.keys() & self._shards.keys():
            own = before[shard].updated(response[shard])
            if is_layered(own.rows) and position <= min(self._shards[each].position for each in (shard, SHARED)):
                self._end_search(shard)
                self._earlier[shard] = Cut(own, shared, head.sequence)

    def _end_search(self, shard: str) -> None:
        self.contested.discard(shard)
        for store in (self._missing, self._earlier, self._requested):
            store.pop(shard, None)

    def take(self, shard: str) -> Cut:
        """Return the newest cut of a shard that is aligned or has an earlier cut."""
        if not self.are_aligned(shard):
            return self._earlier.pop(shard)
        self._end_search(shard)
        own, shared = self._shards[shard], self._shards[SHARED]
        return Cut(self._copy(own), self._copy(shared), min(own.sequence, shared.sequence))

    def forget(self, shard: str) -> None:
        """Drop the copies for a shard that is no longer layered."""
        self._end_search(shard)
        self._layers.pop(shard, None)

    def _copy(self, known: _Shard) -> Layer:
        layer = self._layers.get(known.shard)
        if layer is None or layer.changed_at != known.changed_at:
            rows = {key.key: row for key, row in known.rows.items()}
            layer = self._layers[known.shard] = Layer(known.changed_at, rows)
        return layer
