"""Subscribes to resolved policy, and combines each identity's own rules with the shared rules.

Readers see complete rows in either form (:mod:`cilia.contracts.shared_rules`). The two shards of a
*layered* identity arrive separately, and a mix of two revisions could allow more than either. They
are therefore combined only if both are proven to hold at one revision::

    own rules       changed at 40 |-----------| proven up to 47
    shared rules             changed at 45 |---------| proven up to 50     combined as of 47

The beacon that follows each delta normally provides the proof. Until then, readers see the previous
rows and sequence.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.concurrency.notify import Wakeup, finishes_within
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.shared_rules import RULES_REFERENCE, SHARED_RULES
from cilia.contracts.tables import RESOLVED, PolicyEntry, PolicyKey, SubjectKey
from cilia.policy.errors import PolicyError
from cilia.table.changes import PendingChanges
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change
from cilia.table.subscriber import TableSubscriber

if TYPE_CHECKING:
    from cilia.policy.engine.combination import SharedRules

SHARED: Final = str(SHARED_RULES)
SHARD_WAIT_SECONDS: Final = 1.0
"""Maximum wait for all shards of one policy revision, so that they are activated together.

The wait normally ends at once. It must outlast a publisher that is descheduled between two deltas.
"""

PolicyChange = Change[SubjectKey, PolicyEntry]


@dataclass(eq=False)
class _Layer:
    """A copy of one version of a shard."""

    changed_at: tuple[int, int]
    rows: Mapping[PolicyKey, PolicyEntry]

    @cached_property
    def rules(self) -> "SharedRules":
        from cilia.policy.engine.combination import SharedRules  # only the agents of a large cluster load it

        return SharedRules(self.rows)


class _Cut(NamedTuple):
    """Both layers of an identity at one sequence."""

    own: _Layer
    shared: _Layer
    sequence: int


@dataclass(slots=True)
class _Combined:
    cut: _Cut
    rows: Mapping[SubjectKey, PolicyEntry]
    sequence: int
    """Advances while neither layer changes."""


class ResolvedPolicy(TableSubscriber[SubjectKey, PolicyEntry]):
    """The complete policy of some identities.

    Attributes:
        errors: Why the layers of a shard cannot be combined. It keeps its previous rows.
    """

    def __init__(
        self, bus: Bus, shards: Iterable[str] = (), *, name: str = "", clock: Callable[[], float] = time.monotonic
    ) -> None:
        super().__init__(bus, RESOLVED, shards, name=name, assembly_seconds=SHARD_WAIT_SECONDS, clock=clock)
        self.errors: dict[str, str] = {}
        self._layers: dict[str, _Layer] = {}
        self._combined: dict[str, _Combined] = {}
        self._new: set[str] = set()
        """Shards that have had no rows yet. A pod waits for them, so they overtake all others."""
        self._outdated: set[str] = set()
        """Layered shards that have to be combined again."""
        self._held = PendingChanges[SubjectKey, PolicyEntry](0, SubscriberCounters())
        """Changes of complete shards, which wait for the layered shards of their revision."""
        self._in_batch: set[str] = set()
        self._ready = PendingChanges[SubjectKey, PolicyEntry](0, SubscriberCounters())
        self._traceparent = ""
        self._has_work = Wakeup()
        self._unenforced: dict[str, int] = {}
        self._acknowledged: dict[str, int] = {}

    # state for readers

    def shard_complete(self, shard: str) -> bool:
        """Return True if a shard has been loaded and, if it is layered, combined."""
        return self.sequence(shard) > 0

    def sequence(self, shard: str) -> int:
        """Return the sequence that a shard's complete rows have reached; 0 if it has none."""
        if not self._is_layered(shard):
            return super().sequence(shard)
        if (combined := self._combined.get(shard)) is None:
            return 0
        if self._is_up_to_date(shard):
            combined.sequence = max(combined.sequence, min(super().sequence(shard), super().sequence(SHARED)))
        return combined.sequence

    def rows(self, shard: str) -> Mapping[SubjectKey, PolicyEntry]:
        """Return a shard's complete rows. The caller must not modify or keep them."""
        if not self._is_layered(shard):
            return super().rows(shard)
        return self._combined[shard].rows if shard in self._combined else {}

    @property
    def shards(self) -> Iterable[str]:
        """The names of the shards that readers have asked for."""
        return self._shards.shards.keys() - {SHARED}

    async def changes(self) -> AsyncIterator[list[PolicyChange]]:
        """Yield batches of changes. The identities that one revision changed are in one batch.

        When a shard changes its form, only :meth:`rows` tells which rows it has.
        """
        while True:
            yield await self._ready.take()

    def take_changes(self) -> list[PolicyChange]:
        """Remove and return the batch that :meth:`changes` would yield next, without waiting."""
        return self._ready.take_now()

    def has_unread(self, shard: str) -> bool:
        """Return True if a shard's rows include a change that :meth:`changes` has yet to yield."""
        if self._is_layered(shard):
            return shard in self._ready or shard not in self._combined
        return shard in self._ready or shard in self._changes or shard in self._held or shard in self._in_batch

    def add_shard(self, shard: str) -> None:
        """Subscribe to an identity or a shared set."""
        if shard not in self._shards.shards:
            self._forget_layers(shard)
            self._new.add(shard)
        super().add_shard(shard)

    def drop_shard(self, shard: str) -> None:
        """Unsubscribe from an identity or a shared set."""
        self._new.discard(shard)
        super().drop_shard(shard)

    # acknowledgements

    def has_shared_news(self) -> bool:
        """Return True if all identities enforce shared rules that are not acknowledged yet."""
        shared = self._shards.shards.get(SHARED)
        if shared is None or not self._combined or shared.changed_at[1] <= self._acknowledged.get(SHARED, 0):
            return False
        if self._outdated or self._in_batch or self._unenforced or not self.complete:
            return False
        return all(
            self._is_up_to_date(each) if self._is_layered(each) else not self.has_unread(each) for each in self.shards
        )

    def condense(self, enforced: Mapping[Identity, Revision]) -> dict[Identity, Revision]:
        """Record the sequences that the node now enforces, and return those to acknowledge.

        Once all identities enforce new shared rules, their sequence stands for each identity whose
        own rules are already acknowledged.
        """
        for identity, sequence in enforced.items():
            if sequence >= self._unenforced.get(str(identity), 0):
                self._unenforced.pop(str(identity), None)
        news = dict(enforced)
        if self.has_shared_news():
            news = {each: sequence for each, sequence in news.items() if not self._is_acknowledged(str(each))}
            news[SHARED_RULES] = Revision(self._shards.shards[SHARED].sequence)
        self._acknowledged.update((str(each), sequence) for each, sequence in news.items() if str(each) in self._layers)
        return news

    def _is_acknowledged(self, shard: str) -> bool:
        return shard in self._combined and self._combined[shard].cut.own.changed_at[1] <= self._acknowledged.get(
            shard, 0
        )

    # the loops

    async def run(self) -> None:
        """Keep the shards up to date until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._receive_changes())
            group.create_task(self._combine_batches())
            await super().run()

    def _request(self, shard: str) -> SnapshotRequest:
        return replace(super()._request(shard), combines_rules=True)

    def _process_events(self) -> None:
        super()._process_events()
        for shard in tuple(self._new):
            self._deliver_new(shard)
        self._check_outdated()

    def _deliver_new(self, shard: str) -> None:
        if not super().rows(shard):
            return
        if self._is_layered(shard):
            if not self._are_aligned(shard):
                self._request_proof(shard, is_urgent=True)
                return
            self._emit(self._install(shard, self._combine(shard, self._cut(shard))))
        else:
            self._emit(filter(None, (self._held.take_one(shard), self._changes.take_one(shard))))
        self._new.discard(shard)

    async def _receive_changes(self) -> None:
        while True:
            for change in await self._changes.take():
                self._traceparent = change.traceparent or self._traceparent
                if change.shard == SHARED:
                    self._mark_outdated(self.shards)
                elif self._is_layered(change.shard):
                    self._mark_outdated([change.shard])
                else:
                    self._forget_layers(change.shard)
                    self._held.put([change])
            if self._outdated or self._in_batch:
                self._check_outdated()
                self._has_work.set()
            else:
                self._traceparent = ""
                self._emit(self._held.take_now())
            self._advanced.notify()

    def _mark_outdated(self, shards: Iterable[str]) -> None:
        layered = (each for each in shards if each not in self._new and self._is_layered(each))
        self._outdated.update(each for each in layered if not self._is_up_to_date(each))

    def _check_outdated(self) -> None:
        for shard in filter(self._is_layered, self._outdated):
            if self._are_aligned(shard):
                self._has_work.set()
            else:
                self._request_proof(shard, is_urgent=False)

    async def _combine_batches(self) -> None:
        while True:
            await self._has_work.wait()
            await finishes_within(SHARD_WAIT_SECONDS, self.wait_until(lambda: all(map(self._is_due, self._outdated))))
            cuts, held = {each: self._cut(each) for each in self._outdated if self._is_due(each)}, self._held.take_now()
            self._outdated -= cuts.keys()
            self._in_batch = {*cuts, *(each.shard for each in held)}
            results = {}
            for shard, cut in cuts.items():
                before = self.rows(shard)
                results[shard] = result = self._combine(shard, cut)
                if isinstance(result, _Combined) and result.rows is not before:
                    await asyncio.sleep(0)  # a new pod goes first
            for shard, result in results.items():
                if self._layers.get(shard) is cuts[shard].own:  # else it was dropped meanwhile
                    held += self._install(shard, result)
            self._in_batch, self._traceparent = set(), ""
            self._emit(held)
            self._advanced.notify()

    def _emit(self, changes: Iterable[PolicyChange]) -> None:
        for change in changes:
            self._ready.put([change])
            if change.shard in self._shards.shards:
                self._unenforced[change.shard] = change.sequence
            else:
                self._unenforced.pop(change.shard, None)

    # layers

    def _is_layered(self, shard: str) -> bool:
        return shard != SHARED and SubjectKey(Identity(int(shard)), RULES_REFERENCE) in super().rows(shard)

    def _is_up_to_date(self, shard: str) -> bool:
        if (combined := self._combined.get(shard)) is None:
            return False
        cut, known = combined.cut, self._shards.shards
        return cut.own.changed_at == known[shard].changed_at and cut.shared.changed_at == known[SHARED].changed_at

    def _are_aligned(self, shard: str) -> bool:
        """Return True if both layers are proven to hold at one position."""
        own, shared = self._shards.shards[shard], self._shards.shards.get(SHARED)
        return shared is not None and max(own.changed_at, shared.changed_at) <= min(own.position, shared.position)

    def _is_due(self, shard: str) -> bool:
        is_received = shard not in self._changes and SHARED not in self._changes
        return is_received and self._is_layered(shard) and self._are_aligned(shard)

    def _request_proof(self, shard: str, *, is_urgent: bool) -> None:
        """Request the older layer, if a pod waits or a beacon has passed without a proof."""
        own, shared = self._shards.shards[shard], self._shards.shards.get(SHARED)
        if shared is None:
            super().add_shard(SHARED)
            return
        older, newer = (own, shared) if own.position < shared.changed_at else (shared, own)
        if not older.behind and (is_urgent or older.reached >= newer.changed_at[1]):
            self._shards.expect(older, newer.changed_at, is_urgent=is_urgent)
            self._wake.set()

    def _cut(self, shard: str) -> _Cut:
        known = self._shards.shards
        return _Cut(self._layer(shard), self._layer(SHARED), min(known[shard].sequence, known[SHARED].sequence))

    def _layer(self, shard: str) -> _Layer:
        known = self._shards.shards[shard]
        if shard not in self._layers or self._layers[shard].changed_at != known.changed_at:
            self._layers[shard] = _Layer(known.changed_at, {key.key: row for key, row in known.rows.items()})
        return self._layers[shard]

    def _combine(self, shard: str, cut: _Cut) -> _Combined | PolicyError:
        before, subject = self._combined.get(shard), Identity(int(shard))
        try:
            rules = cut.shared.rules
            if before and before.cut.own is cut.own and not rules.affects(cut.own.rows, since=before.cut.shared.rules):
                return _Combined(cut, before.rows, cut.sequence)
            rows = {SubjectKey(subject, key): row for key, row in rules.combine(cut.own.rows).items()}
        except PolicyError as error:
            return error
        return _Combined(cut, rows, cut.sequence)

    def _install(self, shard: str, now: _Combined | PolicyError) -> list[PolicyChange]:
        """Show combined rows to the readers, and return the change if they have to act on it."""
        if isinstance(now, PolicyError):
            self.errors[shard] = f"failed to combine the policy of identity {shard} with the shared rules: {now}"
            return []
        self.errors.pop(shard, None)
        before, self._combined[shard] = self._combined.get(shard), now
        old = before.rows if before else {}
        if before and before.cut.own is now.cut.own and (old is now.rows or old == now.rows):
            return []
        upserts = {key: row for key, row in now.rows.items() if old.get(key) != row}
        removes = frozenset(old.keys() - now.rows.keys())
        return [Change(shard, now.sequence, upserts, removes, before is None, self._traceparent)]

    def _forget_layers(self, shard: str) -> None:
        self._outdated.discard(shard)
        for store in (self._layers, self._combined, self._acknowledged, self.errors):
            store.pop(shard, None)
