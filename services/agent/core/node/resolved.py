"""Subscribes to resolved policy, and combines each identity's own rules with the shared rules.

Readers see complete rows in either form (:mod:`cilia.contracts.shared_rules`). The two shards of a
*layered* identity arrive separately, and are combined only if both are proven to hold at one
revision (:mod:`.cuts`).

The beacon that follows each delta normally provides the proof. Until then, readers see the previous
rows and sequence.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.host_policy import VERSION_MARK, is_host_version
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.shared_rules import RULES_REFERENCE, SHARED_RULES
from cilia.contracts.tables import RESOLVED, PolicyEntry, SubjectKey
from cilia.runtime.concurrency.notify import Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.table.beacons import BEACON_GAP_SECONDS
from cilia.table.changes import PendingChanges
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change
from cilia.table.subscriber import TableSubscriber
from services.agent.core.node.cuts import SHARED, Cut, Cuts
from services.agent.core.node.joint_snapshots import request_jointly

SHARD_WAIT_SECONDS: Final = 1.0
"""Maximum wait for all shards of one policy revision, so that they are activated together.

The wait normally ends at once. It must outlast a publisher that is descheduled between two deltas.
"""
PROOF_GAP_SECONDS: Final = 1.0
"""Sustained interval between requests for proofs after shared changes, which all agents send."""
PROOF_BURST: Final = 8

PolicyChange = Change[SubjectKey, PolicyEntry]


@dataclass(slots=True)
class _Combined:
    cut: Cut
    rows: Mapping[SubjectKey, PolicyEntry]
    sequence: int
    """Advances while neither layer changes."""


@lru_cache(maxsize=1024)
def _reference_key(shard: str) -> SubjectKey:
    return SubjectKey(Identity(int(shard)), RULES_REFERENCE)


class ResolvedPolicy(TableSubscriber[SubjectKey, PolicyEntry]):
    """The complete policy of some identities.

    Attributes:
        errors: Why the layers of a shard cannot be combined. It keeps its previous rows.
        host_digest: Returns the digest that a host version must have; empty if any is accepted.
    """

    def __init__(
        self, bus: Bus, shards: Iterable[str] = (), *, name: str = "", clock: Callable[[], float] = time.monotonic
    ) -> None:
        super().__init__(bus, RESOLVED, shards, name=name, assembly_seconds=SHARD_WAIT_SECONDS, clock=clock)
        self.errors: dict[str, str] = {}
        self.host_digest: Callable[[Identity], bytes] = lambda _: b""
        self._cuts = Cuts(self._shards.shards)
        self._combining: set[str] = set()
        self._next_proof_at = float("-inf")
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
        self._has_work, self._has_contested = Wakeup(), Wakeup()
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
        if is_host_version(subject := Identity(int(shard))):
            return self._host_rows(subject)
        if not self._is_layered(shard):
            return super().rows(shard)
        return self._combined[shard].rows if shard in self._combined else {}

    def caution(self, shard: str) -> int:
        """Return a sequence after which no change of a shard's complete rows needs caution."""
        return max(super().caution(shard), super().caution(SHARED) if self._is_layered(shard) else 0)

    def _host_rows(self, version: Identity) -> Mapping[SubjectKey, PolicyEntry]:
        """Return a host version's rows without the digest; none if they have other content."""
        rows, key = super().rows(str(version)), SubjectKey(version, VERSION_MARK)
        if key not in rows or self.host_digest(version) not in (b"", rows[key].source):
            return {}
        return {**rows, key: replace(rows[key], source=b"")}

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

    # acknowledgements

    def has_shared_news(self) -> bool:
        """Return True if all identities enforce shared rules that are not acknowledged yet."""
        shared = self._shards.shards.get(SHARED)
        if shared is None or not self._combined or shared.changed_at[1] <= self._acknowledged.get(SHARED, 0):
            return False
        if self._outdated or self._in_batch or self._unenforced or not self.complete:
            return False
        return all(self._has_delivered(each, shared.changed_at[1]) for each in self.shards)

    def _has_delivered(self, shard: str, sequence: int) -> bool:
        if self._is_layered(shard):
            return self._is_up_to_date(shard)
        return self.sequence(shard) >= sequence and not self.has_unread(shard)  # if it lags, it may be layered by now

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
        for each, sequence in news.items():
            if each == SHARED_RULES or str(each) in self._combined:
                self._acknowledged[str(each)] = sequence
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
            group.create_task(self._fetch_contested())
            await super().run()

    async def _fetch_contested(self) -> None:
        while True:
            await self._has_contested.wait()
            await asyncio.sleep(BEACON_GAP_SECONDS)  # a beacon may make the request unnecessary
            if request := self._cuts.begin_joint_request():
                self.counters.requests += 1
                response = await request_jointly(self._bus, request)
                for shard, snapshot in response.items():
                    self._changes.put(self._shards.feed_snapshot(shard, snapshot))
                self._cuts.end_joint_request(request, response)
                self._wake.set()
                await asyncio.sleep(PROOF_GAP_SECONDS)

    def _request(self, shard: str) -> SnapshotRequest:
        return replace(super()._request(shard), combines_rules=True)

    async def _sync_subscriptions(self) -> None:
        before = set(self.shards)
        await super()._sync_subscriptions()
        for shard in before.difference(self.shards):
            self._forget_layers(shard)
        self._new = {each for each in self.shards if each in self._new or each not in before}

    def _process_events(self) -> None:
        super()._process_events()
        time_slice = TimeSlice(self._clock)
        for shard in tuple(self._new):
            self._deliver_new(shard)
            if shard not in self._new and time_slice.is_due:  # after a restart, all shards are new
                self._wake.set()
                break
        self._check_outdated()

    def _deliver_new(self, shard: str) -> None:
        if not super().rows(shard):
            return
        if self._is_layered(shard):
            if not self._cuts.are_aligned(shard):
                self._request_proofs([shard], is_urgent=True)
                if not self._cuts.has_earlier(shard):
                    return
                self._outdated.add(shard)
            self._held.take_one(shard)  # the end of an earlier subscription
            self._emit(self._install(shard, self._combine(shard, self._cuts.take(shard))))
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
        layered = list(filter(self._is_layered, self._outdated))
        if unaligned := [each for each in layered if not self._cuts.are_aligned(each)]:
            self._request_proofs(unaligned, is_urgent=False)
        if len(unaligned) < len(layered) or any(map(self._cuts.has_earlier, unaligned)):
            self._has_work.set()

    async def _combine_batches(self) -> None:
        while True:
            await self._has_work.wait()
            await finishes_within(SHARD_WAIT_SECONDS, self.wait_until(lambda: all(map(self._is_due, self._outdated))))
            layered, held = filter(self._is_layered, self._outdated), self._held.take_now()
            cuts = {
                each: self._cuts.take(each) for each in layered if self._is_due(each) or self._cuts.has_earlier(each)
            }
            self._outdated -= {each for each in cuts if self._cuts.are_aligned(each)}
            self._combining = set(cuts)
            self._in_batch = {*cuts, *(each.shard for each in held)}
            results = {}
            for shard, cut in cuts.items():
                before = self.rows(shard)
                results[shard] = result = self._combine(shard, cut)
                if isinstance(result, _Combined) and result.rows is not before:
                    await asyncio.sleep(0)  # a new pod goes first
            for shard, result in results.items():
                if shard in self._combining:  # else it was dropped meanwhile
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
        known = self._shards.shards.get(shard)
        return known is not None and shard != SHARED and _reference_key(shard) in known.rows

    def _is_up_to_date(self, shard: str) -> bool:
        if (combined := self._combined.get(shard)) is None or not self._cuts.has_shared_layer:
            return False
        cut, known = combined.cut, self._shards.shards
        return cut.own.changed_at == known[shard].changed_at and cut.shared.changed_at == known[SHARED].changed_at

    def _is_due(self, shard: str) -> bool:
        is_received = shard not in self._changes and SHARED not in self._changes
        return is_received and self._is_layered(shard) and self._cuts.are_aligned(shard)

    def _request_proofs(self, shards: Iterable[str], *, is_urgent: bool) -> None:
        """Request the older layers, if a pod waits or a beacon has passed without a proof."""
        if SHARED not in self._shards.shards:
            self.add_shard(SHARED)
            return
        if not self._cuts.has_shared_layer:  # the next beacon makes the shards of the wrong form reload
            return
        now = self._clock()
        allowed_at = max(self._next_proof_at, now - PROOF_BURST * PROOF_GAP_SECONDS)
        for older, newer in map(self._cuts.advance, shards):
            if older.behind or not (is_urgent or older.reached >= newer.changed_at[1]):
                continue
            if not is_urgent and older.shard != SHARED:
                if now < allowed_at:  # the next beacon retries
                    continue
                self._next_proof_at = allowed_at + PROOF_GAP_SECONDS
            self._shards.expect(older, newer.changed_at, is_urgent=is_urgent)
            self._wake.set()
        if self._cuts.contested:
            self._has_contested.set()

    def _combine(self, shard: str, cut: Cut) -> _Combined | Exception:
        from cilia.manifests.errors import PolicyError  # only the agents of a large cluster load the engine

        before, subject = self._combined.get(shard), Identity(int(shard))
        try:
            rules, own = cut.shared.rules, cut.own.own_rules
            if before and before.cut.own is cut.own and not rules.affects(own, since=before.cut.shared.rules):
                return _Combined(cut, before.rows, cut.sequence)
            rows = {SubjectKey(subject, key): row for key, row in rules.combine(own).items()}
        except PolicyError as error:
            return error
        return _Combined(cut, rows, cut.sequence)

    def _install(self, shard: str, now: _Combined | Exception) -> list[PolicyChange]:
        """Show combined rows to the readers, and return the change if they have to act on it."""
        if isinstance(now, Exception):
            self.errors[shard] = f"failed to combine the policy of identity {shard} with the shared rules: {now}"
            return []
        self.errors.pop(shard, None)
        before, self._combined[shard] = self._combined.get(shard), now
        old = before.rows if before else {}
        is_own_unchanged = before is not None and before.cut.own is now.cut.own
        if is_own_unchanged and old is now.rows:
            return []
        remaining = dict(old)
        upserts = {key: row for key, row in now.rows.items() if remaining.pop(key, None) != row}
        removes = frozenset(remaining)
        if is_own_unchanged and not (upserts or removes):
            return []
        return [Change(shard, now.sequence, upserts, removes, before is None, self._traceparent)]

    def _forget_layers(self, shard: str) -> None:
        self._outdated.discard(shard)
        self._combining.discard(shard)
        self._cuts.forget(shard)
        for store in (self._combined, self._acknowledged, self.errors):
            store.pop(shard, None)
