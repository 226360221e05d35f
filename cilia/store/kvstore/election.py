"""Elects a leader among the replicas of a component, through etcd.

The replica that creates the leader key leads until it fails its health checks or the key's lease
expires. If etcd is unreachable, the leader uses its own clock to determine the expiry. The other
replicas watch the key. Two replicas can briefly both act as leader, so each leader-only task
documents why that is safe.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.concurrency.lease_timing import LeaseTiming, next_tick
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.client import Etcd
from cilia.store.kvstore.errors import Compacted, LeaseNotFound
from cilia.store.kvstore.operations import Record, Txn, absent, get, put, unchanged

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.25
"""Interval between checks of whether this replica is healthy enough to lead."""
LONG_LEASE_SECONDS: Final = 15
JITTER_SECONDS: Final = 0.05
"""Maximum random delay of a candidate, so that most find the winner's key and write nothing."""
FIRST_DELAY_SECONDS: Final = 0.2
MAX_DELAY_SECONDS: Final = 1.0


def always_eligible() -> str:
    """The default health check, which always reports that the replica may lead."""
    return ""


def _is_lease_shortened(holder: Record) -> bool:
    """Return True if a standby has put the leader key on a short lease."""
    return holder.mod_revision != holder.create_revision


class Election:
    """One replica's part in the election for ``key``. ``leading`` shows whether it is the leader.

    A replica uses a lease with a long TTL if it has no standby or gets too little CPU time
    (:mod:`cilia.runtime.concurrency.lease_timing`). This does not delay a failover, because a
    healthy standby moves the key to a lease with a short TTL. A live leader then renews the new
    lease, and a dead leader loses the key when that lease expires.

    Args:
        unfit: Returns why this replica cannot lead, or an empty string if it can.
        prefers_long_lease: No standby is expected.
        timing: Reports whether this replica is starved. The election records in it whether the
            replica has a standby.
    """

    def __init__(
        self,
        etcd: Etcd,
        key: str,
        name: str,
        *,
        ttl_seconds: int = 2,
        unfit: Callable[[], str] = always_eligible,
        prefers_long_lease: bool = False,
        timing: LeaseTiming | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._etcd = etcd
        self._key = key
        self._name = name
        self._ttl_seconds = ttl_seconds
        self._ineligible = unfit
        self._clock = clock
        self._prefers_long_lease = prefers_long_lease
        self._timing = timing or LeaseTiming(clock)
        self._until = self._renew_at = -1.0
        self._lease = 0
        self.changed = Broadcast()
        """Notified when ``leading`` or ``term`` may have changed."""
        self.term = 0
        """Revision of this replica's latest win. While it leads, this is the key's revision."""

    @property
    def leading(self) -> bool:
        """True while this replica leads, as far as it can know."""
        return self._clock() < self._until and not self._ineligible()

    async def run(self) -> None:
        """Campaign for leadership and keep it until cancelled; then resign immediately."""
        backoff = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        while True:
            try:
                while self._ineligible():  # noqa: ASYNC110 - a change of health has no event to wait for
                    await asyncio.sleep(POLL_SECONDS)
                await asyncio.sleep(random.uniform(0, JITTER_SECONDS))
                found = await self._etcd.txn(Txn((), (get(self._key),)))
                if found.records:
                    await self._stand_by(found.records[0], found.revision)
                else:
                    await self._campaign()
                backoff.reset()
                continue
            except Compacted:
                continue
            except (Unavailable, LeaseNotFound) as error:
                log.warning("failed to take part in the leader election for %s, will retry: %s", self._key, error)
            await backoff.sleep()

    async def _stand_by(self, holder: Record, revision: int) -> None:
        """Wait until the key that was read at ``revision`` changes, or its watch breaks."""
        is_long = not _is_lease_shortened(holder) and await self._etcd.time_to_live(holder.lease) > self._ttl_seconds
        if is_long and holder.value == self._name.encode() and self._lease in (0, holder.lease):
            await self._etcd.revoke(holder.lease)  # left by this replica's last run or last term
            return
        if is_long and self._may_shorten_lease():
            lease = await self._etcd.grant(self._ttl_seconds)
            move = put(self._key, holder.value, lease)
            await self._etcd.txn(Txn((unchanged(self._key, holder.mod_revision),), (move,)))
            return
        await self._wait_for_change(revision, lambda: is_long and self._may_shorten_lease())

    def _may_shorten_lease(self) -> bool:
        """Return False in a starved standby, which would not lead any better than the holder."""
        return self._prefers_long_lease or not self._timing.is_starved

    async def _campaign(self) -> None:
        """Try to become the leader, and lead until the lease is lost or a health check fails."""
        is_long = (self._prefers_long_lease or self._timing.is_starved) and self._ttl_seconds < LONG_LEASE_SECONDS / 2
        requested, seconds = self._clock(), LONG_LEASE_SECONDS if is_long else self._ttl_seconds
        self._lease = await self._etcd.grant(seconds)
        try:
            won = await self._etcd.txn(Txn((absent(self._key),), (put(self._key, self._name.encode(), self._lease),)))
            if won.succeeded:
                log.info("replica %s is now the leader (etcd key %s)", self._name, self._key)
                self._timing.is_alone = is_long
                self._extend_term(won.revision, requested, seconds)
                await self._hold_leadership()
        finally:
            self._until, self._timing.is_alone = -1.0, False
            self.changed.notify()
            await self._resign(self._lease)

    def _extend_term(self, term: int, requested: float, seconds: int) -> None:
        self.term, self._until = term, requested + seconds
        self._renew_at = next_tick(requested, seconds / 3) if self._timing.is_alone else requested + seconds / 3
        self.changed.notify()

    async def _hold_leadership(self) -> None:
        touched = Wakeup()
        watching = asyncio.create_task(self._watch_key(touched), name="leader key")
        try:
            while not (reason := self._ineligible()):
                if self._clock() >= self._until:
                    reason = "its lease expired, because etcd did not respond to renewals"
                    break
                if self._timing.is_alone or self._clock() >= self._renew_at:
                    await self._renew_lease()
                seconds = self._renew_at - self._clock() if self._timing.is_alone else 0.0
                if await touched.wait(max(seconds, POLL_SECONDS)):
                    self._renew_at = -1.0
            log.warning("replica %s steps down as leader (etcd key %s): %s", self._name, self._key, reason)
        finally:
            self._until = -1.0
            await cancel_all(watching)

    async def _watch_key(self, touched: Wakeup) -> None:
        """Report changes of the key while the lease is long, because renewals are rare then."""
        while self._timing.is_alone:
            with suppress(Compacted, Unavailable):
                found = await self._etcd.txn(Txn((), (get(self._key),)))
                if any(record.mod_revision == self.term for record in found.records):
                    await self._wait_for_change(found.revision)
            touched.set()
            await asyncio.sleep(POLL_SECONDS)

    async def _wait_for_change(self, revision: int, or_until: Callable[[], bool] = lambda: False) -> None:
        """Wait until the key changes after ``revision``, its watch breaks, or a condition holds."""
        async with aclosing(self._etcd.watch(self._key, revision + 1)) as batches:
            async for batch in batches:
                if batch.events or batch.resumed or or_until():
                    return

    async def _renew_lease(self) -> None:
        """Renew the key's lease, unless etcd is unavailable. Adopt a lease that a standby set.

        Raises:
            LeaseNotFound: The lease has expired, or this replica no longer holds the key because
                etcd was restored or the key was deleted.
        """
        requested = self._clock()
        try:
            async with asyncio.timeout(max(0.0, self._until - requested)):
                holder = await self._etcd.get(self._key)
                if holder and holder.value == self._name.encode() and _is_lease_shortened(holder):
                    self._lease, self._timing.is_alone = holder.lease, False
                    self._until = min(self._until, requested + self._ttl_seconds)
                if holder is None or holder.lease != self._lease:
                    raise LeaseNotFound(self._lease)
                seconds = await self._etcd.keep_alive(self._lease)
        except (Unavailable, TimeoutError) as error:
            log.info(
                "failed to renew the etcd lease of leader key %s, will retry: %s", self._key, str(error) or "no answer"
            )
            return
        self._extend_term(holder.mod_revision, requested, seconds)  # a restore or a move begins a new term

    async def _resign(self, lease: int) -> None:
        try:
            async with asyncio.timeout(1):
                await self._etcd.revoke(lease)
        except (Unavailable, TimeoutError):
            log.info(
                "failed to revoke the etcd lease of leader key %s; a new leader is elected when it expires", self._key
            )
