"""Writes changes of Services and related objects to etcd, one at a time and each atomically."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Final

from msgspec.json import encode
from msgspec.structs import replace

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision
from cilia.contracts.loadbalancer import ServicesChanged
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.origins import Fence
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.principals import Role
from cilia.model.allocation.errors import BadObject
from cilia.runtime.concurrency.deadline import check_deadline
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Compare, TransactionTooLarge, Txn, absent, delete, put, unchanged, value_is
from cilia.store.replica.history import record_change
from cilia.store.replica.origins import fence_conditions, require_fence
from services.loadbalancer.changes.plan import Plan
from services.loadbalancer.informer import Informer
from services.loadbalancer.state.records import LatestChange
from services.loadbalancer.tables.cache import Cache

ATTEMPTS: Final = 100
"""Maximum number of attempts. An attempt only fails if another replica's change succeeds."""
CONTENDED: Final = Problem(ProblemCode.BUSY, "the change kept conflicting with other changes of Services; try again")
PRECEDENCE_SECONDS: Final = 3.0
"""Time after which the replica that holds the key is assumed to be dead."""


class Store:
    """Writes objects, their allocations, and users' overrides of backends."""

    def __init__(self, informer: Informer) -> None:
        self._informer = informer
        self._queue = asyncio.Lock()

    async def change(
        self,
        planner: Callable[[Cache], Steps[Plan]],
        cause: PolicyRevision,
        *,
        dry_run: bool = False,
        fence: Fence | None = None,
    ) -> ServicesChanged:
        """Plan a change on etcd's current state and store it. Plan again after a conflict.

        Args:
            cause: The change's history entry, without its steps.

        Raises:
            Refused: Nothing was stored.
            Unavailable: The change may or may not have been stored.
        """
        informer = self._informer
        fenced = fence_conditions(informer.keys, Role.LOADBALANCER, cause.author, fence)
        async with self._queue, aclosing(PriorityLock(informer)) as precedence:
            for _ in range(ATTEMPTS):
                check_deadline()
                await informer.catch_up()
                await precedence.wait_for_holder()
                async with informer.turn:
                    plan, revision = await run_sliced(planner(informer.cache)), informer.revision
                    txn = await run_sliced(self._transaction(plan, cause, fenced))
                if plan.writes and not dry_run:
                    outcome = await informer.etcd.txn(txn)
                    if not outcome.succeeded:
                        await require_fence(informer.etcd, fenced, fence)
                        await precedence.acquire()
                        continue
                    revision = Revision(outcome.revision)
                changes = (
                    plan.changes if dry_run else tuple(PolicyChange(each.key, each.action) for each in plan.changes)
                )
                return ServicesChanged(revision, changes, plan.forecast, plan.warnings)
        raise Refused(CONTENDED)

    def _transaction(self, plan: Plan, cause: PolicyRevision, fenced: list[Compare]) -> Steps[Txn]:
        keys, head = self._informer.keys, self._informer.cache.head_record
        writes = [put(keys.head, encode(LatestChange(cause.applied_ns, plan.cursors)))]
        for key, value in plan.writes.items():
            writes.append(delete(key) if value is None else put(key, encode(value)))
            yield
        changed = (each for each in plan.changes if each.action is not ChangeAction.UNCHANGED)
        if steps := tuple(PolicyStep(each.key, each.before, each.after) for each in changed):
            writes.append(record_change(keys.service_revisions, replace(cause, steps=steps)))
        # Compare the value too, because a restored etcd reuses revisions.
        same = [unchanged(head.key, head.mod_revision), value_is(head.key, head.value)] if head else [absent(keys.head)]
        txn = Txn([*fenced, *same], writes)
        try:
            self._informer.etcd.limits.check(txn.request())
        except TransactionTooLarge as error:
            reason = f"objects are too many for one request: {error}; nothing was changed, send them in smaller batches"
            raise BadObject("", "text", len(steps), reason) from error
        return txn


class PriorityLock:
    """One change's handle on the precedence key.

    After a transaction conflict, a replica writes an etcd key that asks the other replicas to wait.
    The key is advisory: addresses and ports are allocated correctly even if a replica ignores it.
    """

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
