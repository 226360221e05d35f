"""Prevents a stream of small changes on other replicas from starving a large change.

After a transaction conflict, a replica writes a key that asks the others to wait. The key is
advisory: correct allocation does not depend on it.
"""

import asyncio
from contextlib import suppress
from typing import Final

from cilia.errors import Unavailable
from cilia.kvstore import Txn, absent, delete, put, unchanged
from services.loadbalancer.informer import Informer

PRECEDENCE_SECONDS: Final = 3.0
"""Time after which whoever has it is taken to be dead."""


class Precedence:
    """Precedence as one change sees it."""

    def __init__(self, informer: Informer) -> None:
        self._informer, self._key = informer, informer.keys.precedence
        self._own = 0

    async def ask(self) -> None:
        """Take it, unless somebody has it."""
        outcome = await self._informer.etcd.txn(Txn([absent(self._key)], [put(self._key, b"")]))
        if outcome.succeeded:
            self._own = outcome.revision

    async def give_way(self) -> None:
        """Wait while another has it."""
        cache = self._informer.cache
        if (theirs := cache.precedence) not in (0, self._own):
            try:
                async with asyncio.timeout(PRECEDENCE_SECONDS):
                    await self._informer.advanced.wait_until(lambda: cache.precedence != theirs)
            except TimeoutError:
                await self._end(theirs)

    async def aclose(self) -> None:
        """Give it back."""
        if self._own:
            await self._end(self._own)

    async def _end(self, revision: int) -> None:
        with suppress(Unavailable):  # the next who waits ends it
            await self._informer.etcd.txn(Txn([unchanged(self._key, revision)], [delete(self._key)]))
