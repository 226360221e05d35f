"""Records the sources of policies that a recovery waits for (docs/internals/recovery.md).

Each watched directory is a source, and so are the policies that users applied directly. Only a
backup or the user can bring the latter back. An empty etcd must therefore not reach the nodes
before one of them has.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping

from msgspec.structs import replace

from cilia.contracts.ids import history_of
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import PoliciesChanged, SyncPolicies
from cilia.contracts.recovery import APPLIED, DIRECTORY
from cilia.store.replica import applied
from cilia.store.replica.barrier import Barrier, Recovering
from cilia.store.replica.marks import Step
from services.policy.changes.broken_files import broken_files_of
from services.policy.resolution.informer import PolicyInformer


async def report_applied(informer: PolicyInformer, count_secrets: applied.CountApplied) -> None:
    """Keep the counts of the directly applied policies and secrets current, on the leader."""
    barrier, policies = informer.mirror.barrier, Counter[str]()
    counted: object = None

    async def count() -> Mapping[str, int]:
        nonlocal counted, policies
        sources = barrier.marks.sources
        if (version := (informer.ledger.start_revision, informer.ledger.newest, sources)) != counted:
            rows = (each.row for each in informer.stored.values() if not is_imported(each.row.author))
            counted, policies = version, Counter(row.kind for row in rows if DIRECTORY + row.owner not in sources)
        return {**policies, **await count_secrets()}

    await applied.report_applied(informer, barrier, count, APPLIED)


async def sync_source(
    barrier: Barrier, sync: Callable[[SyncPolicies], Awaitable[PoliciesChanged]], request: SyncPolicies
) -> PoliciesChanged:
    """Handle ``policy.sync``, and record that the directory has been read.

    A single sync does not make a directory a source, because nothing would repeat it. In a
    recovery, a sync with a broken file does not count, because that file's policies may be lost.
    """
    history, source = barrier.marks.history, DIRECTORY + request.owner
    if request.is_watching and not request.dry_run and _is_new(barrier, source):
        # The mark comes first, because policies without it count as applied directly.
        await sync(replace(request, dry_run=True))  # a refused request must leave no source
        await barrier.mark(history, Step.AWAITED, source)
    changed = await sync(request)
    if not request.dry_run and (request.is_watching or source in barrier.marks.sources):
        if history_of(changed.revision) != history:
            raise Recovering
        if not (broken_files_of(request) and barrier.is_recovering):
            await barrier.mark_read(history, source)
    return changed


def _is_new(barrier: Barrier, source: str) -> bool:
    was_skipped = barrier.is_recovering and barrier.marks.has(Step.RETIRED, source)
    return source not in barrier.marks.sources and not was_skipped
