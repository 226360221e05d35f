"""Leader election among the replicas of a component.

The replica that creates the leased leader key leads until it fails its health checks or the lease
expires. If etcd is unreachable, it times the lease by its own clock. The other replicas watch the
key and write nothing. Two leaders can overlap briefly; each leader loop documents why that is safe.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from cilia.backoff import Backoff
from cilia.errors import Unavailable
from cilia.kvstore.client import Etcd
from cilia.kvstore.errors import Compacted, LeaseNotFound
from cilia.kvstore.operations import Txn, absent, get, put

log = logging.getLogger(__name__)

LOOK_SECONDS: Final = 0.25
"""Time between two looks at whether this replica is fit."""
SPREAD_SECONDS: Final = 0.05
"""Time over which candidates spread, so that most find the winner's key and write nothing."""
FIRST_PAUSE_SECONDS: Final = 0.2
MAX_PAUSE_SECONDS: Final = 1.0


def fit() -> str:
    """Find nothing that keeps a replica from leading."""
    return ""


class Election:
    """One candidacy for ``key``; ``leading`` tells how it stands.

    Args:
        unfit: Returns why this replica can't do a leader's work, or an empty text.
    """

    def __init__(
        self,
        etcd: Etcd,
        key: str,
        name: str,
        *,
        ttl_seconds: int = 2,
        unfit: Callable[[], str] = fit,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._etcd = etcd
        self._key = key
        self._name = name
        self._ttl_seconds = ttl_seconds
        self._unfit = unfit
        self._clock = clock
        self._until = -1.0
        self.term = 0
        """Revision at which this replica last won: that of the key, for as long as it leads."""

    @property
    def leading(self) -> bool:
        """True while this replica leads, as far as it can know."""
        return self._clock() < self._until and not self._unfit()

    async def run(self) -> None:
        """Campaign for leadership and keep it until cancelled; then resign immediately."""
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        while True:
            try:
                while self._unfit():  # noqa: ASYNC110 - silence has no event to wait for
                    await asyncio.sleep(LOOK_SECONDS)
                await asyncio.sleep(random.uniform(0, SPREAD_SECONDS))
                found = await self._etcd.txn(Txn((), (get(self._key),)))
                if found.records:
                    await self._wait_for_end(found.revision)
                else:
                    await self._stand()
                backoff.reset()
                continue
            except Compacted:
                continue
            except (Unavailable, LeaseNotFound) as error:
                log.warning("failed to take part in the election for %s, will retry: %s", self._key, error)
            await backoff.pause()

    async def _wait_for_end(self, revision: int) -> None:
        """Wait until the key that was there at ``revision`` goes, or the watch that tells of it
        breaks.
        """
        async with aclosing(self._etcd.watch(self._key, revision + 1)) as batches:
            async for batch in batches:
                if batch.events or batch.resumed:
                    return

    async def _stand(self) -> None:
        """Try to win, and lead until the lease is lost or this replica isn't fit."""
        asked = self._clock()
        lease = await self._etcd.grant(self._ttl_seconds)
        try:
            won = await self._etcd.txn(Txn((absent(self._key),), (put(self._key, self._name.encode(), lease),)))
            if won.succeeded:
                log.info("%s leads %s", self._name, self._key)
                self.term, self._until = won.revision, asked + self._ttl_seconds
                await self._hold(lease)
        finally:
            self._until = -1.0
            await self._resign(lease)

    async def _hold(self, lease: int) -> None:
        renew_at = 0.0
        while not (reason := self._unfit()):
            asked = self._clock()
            if asked >= self._until:
                reason = "etcd has not answered"
                break
            if asked >= renew_at and await self._renew(lease):
                self._until = asked + self._ttl_seconds
                renew_at = asked + self._ttl_seconds / 3
            await asyncio.sleep(LOOK_SECONDS)
        log.warning("%s steps down from %s: %s", self._name, self._key, reason)

    async def _renew(self, lease: int) -> bool:
        """Extend the lease; tell whether etcd answered.

        Raises:
            LeaseNotFound: It is gone, or the key isn't ours: etcd was restored, or somebody removed
                it.
        """
        try:
            async with asyncio.timeout(max(0.0, self._until - self._clock())):
                await self._etcd.keep_alive(lease)
                holder = await self._etcd.get(self._key)
        except (Unavailable, TimeoutError) as error:
            log.info("failed to renew the lease of %s, will retry: %s", self._key, str(error) or "no answer")
            return False
        if holder is None or holder.lease != lease:
            raise LeaseNotFound(lease)
        self.term = holder.mod_revision  # greater, once a restore has begun a new history
        return True

    async def _resign(self, lease: int) -> None:
        try:
            async with asyncio.timeout(1):
                await self._etcd.revoke(lease)
        except (Unavailable, TimeoutError):
            log.info("failed to revoke the lease of %s; it will expire", self._key)
