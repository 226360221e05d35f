"""Keeps a large change of Services from always losing etcd write conflicts to small changes.

After a transaction conflict, a replica writes an etcd key that asks the other replicas to wait. The
key is advisory: addresses and ports are allocated correctly even if a replica ignores it.
"""

from contextlib import suppress
from typing import Final

from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Txn, absent, delete, put, unchanged
from services.loadbalancer.informer import Informer

PRECEDENCE_SECONDS: Final = 3.0
"""Time after which the replica that holds the key is assumed to be dead."""


class PriorityLock:
    """One change's handle on the precedence key."""

    def __init__(self, informer: Informer) -> None:
        self._informer, self._key = informer, informer.keys.precedence
        self._own = 0

    async def acquire(self) -> None:
        """Acquire the key, unless another change holds it."""
        outcome = await self._informer.etcd.txn(Txn([absent(self._key)], [put(self._key, b"")]))
        if outcome.succeeded:
            self._own = outcome.revision

    async def wait_for_holder(self) -> None:
        """Wait while another change holds the key. Delete the key if the wait times out."""
        cache = self._informer.cache
        if (theirs := cache.precedence) not in (0, self._own):
            released = self._informer.progressed.wait_until(lambda: cache.precedence != theirs)
            if not await finishes_within(PRECEDENCE_SECONDS, released):
                await self._release(theirs)

    async def aclose(self) -> None:
        """Release the key if this change holds it."""
        if self._own:
            await self._release(self._own)

    async def _release(self, revision: int) -> None:
        with suppress(Unavailable):  # the next waiting change deletes the key
            await self._informer.etcd.txn(Txn([unchanged(self._key, revision)], [delete(self._key)]))
