"""Records watched directories as sources of imported state (docs/internals/recovery.md)."""

from collections.abc import Awaitable, Callable

from cilia.contracts.ids import history_of
from cilia.contracts.policies import PoliciesChanged, SyncPolicies
from cilia.contracts.recovery import DIRECTORY
from cilia.replica.barrier import Barrier, Recovering
from services.policy.changes.broken_files import broken_files_of


async def sync_source(
    barrier: Barrier, sync: Callable[[SyncPolicies], Awaitable[PoliciesChanged]], request: SyncPolicies
) -> PoliciesChanged:
    """Handle ``policy.sync``, and record that the directory has been read.

    A single sync does not make a directory a source, because nothing would repeat it. In a
    recovery, a sync with a broken file does not count, because that file's policies may be lost.
    """
    history, source = barrier.marks.history, DIRECTORY + request.owner
    changed = await sync(request)
    if not request.dry_run and (request.is_watching or source in barrier.marks.sources):
        if history_of(changed.revision) != history:
            raise Recovering
        if not (broken_files_of(request) and barrier.is_recovering):
            await barrier.mark_read(history, source)
    return changed
