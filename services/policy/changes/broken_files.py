"""Records the files of watched directories that could not be stored, for ``cilia status``.

Any replica may get a sync, so the record is in etcd. It expires after its watcher has stopped.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts.inspection import POLICY_SUMMARY, PolicySummary
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.policies import POLICY_SYNC, PoliciesChanged, SyncPolicies
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd
from cilia.store.kvstore.errors import KvstoreError

log = logging.getLogger(__name__)

EXPIRY_SECONDS: Final = 300
"""A watcher syncs every minute, which renews its record."""
READ_SECONDS: Final = 1.0
MAX_LISTED_NAMES: Final = 5


def broken_files_of(request: SyncPolicies) -> tuple[str, ...]:
    """Return the files whose current policies a sync leaves out."""
    return request.keep if request.broken is None else request.broken


@dataclass(frozen=True, slots=True)
class BrokenFiles:
    """Wraps the handlers of ``policy.sync`` and ``policy.summary``."""

    etcd: Etcd
    keys: Keys
    store: Callable[[SyncPolicies], Awaitable[PoliciesChanged]]
    summarize: Callable[[Empty], Awaitable[PolicySummary]]

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {**POLICY_SYNC.handled_by(self.sync), **POLICY_SUMMARY.handled_by(self.summary)}

    async def sync(self, request: SyncPolicies) -> PoliciesChanged:
        """Store a directory, and record its broken files. A single sync has its exit code."""
        changed = await self.store(request)
        if request.is_watching and not request.dry_run:
            try:
                await self._record(request.owner, broken_files_of(request))
            except (KvstoreError, Unavailable) as error:
                log.warning("failed to record the broken files of %s until its next sync: %s", request.owner, error)
        return changed

    async def summary(self, request: Empty) -> PolicySummary:
        """Return the summary with the recorded files."""
        summary, files = await asyncio.gather(self.summarize(request), self._read())
        return replace(summary, broken_files=files)

    async def _record(self, owner: str, files: tuple[str, ...]) -> None:
        key = self.keys.broken_files + blake2b(owner.encode(), digest_size=8).hexdigest()
        if not files:
            await self.etcd.delete(key)
            return
        more = f" and {len(files) - MAX_LISTED_NAMES:,} more" if len(files) > MAX_LISTED_NAMES else ""
        text = f"{owner}: {', '.join(files[:MAX_LISTED_NAMES])}{more}"
        await self.etcd.put(key, text.encode(), await self.etcd.grant(EXPIRY_SECONDS))

    async def _read(self) -> tuple[str, ...]:
        with suppress(KvstoreError, Unavailable, TimeoutError):  # the status has its own check of etcd
            async with asyncio.timeout(READ_SECONDS):
                records, _ = await self.etcd.range(self.keys.broken_files)
            return tuple(sorted(each.value.decode(errors="replace") for each in records))
        return ()
