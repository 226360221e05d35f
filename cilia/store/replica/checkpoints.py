"""Makes and verifies the revisions of checkpoints (docs/internals/recovery.md).

A restored etcd expires the leaders' leases before any replica starts. That alone takes it past the
revisions that a recent backup lacks. A checkpoint therefore names a *change*, which is any event
except the deletion of a leader's key.
"""

import asyncio
import logging
from contextlib import aclosing
from typing import Final

from cilia.contracts.keys import Keys
from cilia.contracts.recovery import Checkpoint
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Compacted, Etcd, Event

log = logging.getLogger(__name__)

LOOKUP_SECONDS: Final = 1.0


def is_change(keys: Keys, event: Event) -> bool:
    """Return True if a checkpoint may name the revision of an event."""
    return not (event.removed and event.key.startswith(keys.leaders))


class ChangeLookup:
    """Looks up in etcd's history whether the revisions of checkpoints are changes."""

    def __init__(self, etcd: Etcd, keys: Keys) -> None:
        self._etcd, self._keys = etcd, keys
        self._lock = asyncio.Lock()
        self._found: dict[str, int] = {}
        """Start -> the newest revision after it that etcd has. It then has the older ones too."""

    def forget(self) -> None:
        """Discard the results of earlier lookups."""
        self._found = {}

    async def is_lost(self, checkpoint: Checkpoint) -> bool:
        """Return True if etcd's history shows that a checkpoint's revision is not a change."""
        revision, start = checkpoint
        async with self._lock:
            if revision <= self._found.get(start, 0):
                return False
            try:
                async with asyncio.timeout(LOOKUP_SECONDS):
                    if not await self._has_change_at(revision):
                        return True
            except (Compacted, Unavailable, TimeoutError) as error:
                log.debug("failed to look up revision %d in etcd's history: %r", revision, error)
            self._found[start] = revision
            return False

    async def _has_change_at(self, revision: int) -> bool:
        # Begin earlier, because etcd omits a deletion at the revision of its last compaction.
        async with aclosing(self._etcd.watch(self._keys.root, revision - 1)) as batches:
            async for batch in batches:
                if batch.revision >= revision:
                    return any(each.revision == revision and is_change(self._keys, each) for each in batch.events)
        return True
