"""Keeps a kernel table, such as a BPF map, in its desired state by executing a :class:`Plan`.

It writes batches, retries failed writes, deletes obsolete entries, and repairs changes by other
programs.

Only the event loop accesses the plan. Writes that can block run in a worker thread. Other writes do
not yield to the event loop, so that no task sees a partly recorded batch.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Generic, Protocol, TypeVar

from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from services.agent.base.reconcile.plan import Differences, K, Plan, V, WriteResult

log = logging.getLogger(__name__)

V_contra = TypeVar("V_contra", contravariant=True)

PRUNE_DELAY_SECONDS: Final = 1.0
"""Delay between receiving the complete tables and pruning, in which their watchers catch up."""


class Target(Protocol[K, V_contra]):
    """Kernel table that a reconciler writes."""

    def write(self, changes: Mapping[K, V_contra | None], /) -> WriteResult[K]:
        """Write objects, and delete those whose value is None. Return the failures."""
        ...


class Reconciler(Generic[K, V]):
    """Keeps a kernel table in its desired state. Run ``run`` and ``prune`` as supervised loops.

    Args:
        name: Name for this kind of object in error messages.
        take_changes: Returns the objects whose desired state changed since the last call.
        batch: Maximum number of objects in one write to the target.
        wait_complete: Waits until the desired state is completely known.
        in_thread: Runs a write in a worker thread; None if writes do not block.
    """

    def __init__(
        self,
        name: str,
        plan: Plan[K, V],
        target: Target[K, V],
        take_changes: Callable[[], Iterable[K]],
        *,
        batch: int,
        wait_complete: Callable[[], Awaitable[None]],
        describe: Callable[[K], str] = str,
        in_thread: Callable[..., Awaitable[Any]] | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.plan = plan
        self._name = name
        self._target = target
        self._take_changes = take_changes
        self._batch = batch
        self._wait_complete = wait_complete
        self._describe = describe
        self._in_thread = in_thread
        self._clock = clock
        self._wakeup = Wakeup()
        self._wakeup.set()
        self.written = Broadcast()
        """Notified after each :meth:`step`."""

    @property
    def desired(self) -> int:
        """Number of desired objects."""
        return self.plan.desired

    @property
    def pending(self) -> int:
        """Number of objects that are not applied yet, or refused."""
        return self.plan.pending

    @property
    def failures(self) -> int:
        """Total number of rejected objects, plus batches that found the table full."""
        return self.plan.failures

    @property
    def last_error(self) -> str:
        """Why some objects could not be written; empty if there is no error."""
        if self.plan.full:
            return self.plan.full
        refusal = self.plan.first_refusal()
        if refusal is None:
            return ""
        key, reason = refusal
        others = f" (and {self.plan.refusals - 1} more)" if self.plan.refusals > 1 else ""
        return f"failed to update {self._name} {self._describe(key)}{others}: {reason}"

    def wake(self) -> None:
        """Wake up the loop, so that it processes changes of the desired state."""
        self._wakeup.set()

    def take_changes(self) -> None:
        """Pass the latest changes of the desired state to the plan."""
        self.plan.touch(self._take_changes())

    async def run(self) -> None:
        """Write changed objects and retry failed ones, until cancelled."""
        while True:
            retry_at = self.plan.next_retry()
            await self._wakeup.wait(None if retry_at is None else max(0.0, retry_at - self._clock()))
            while True:
                if not await self.step():
                    break
                await asyncio.sleep(0)

    async def step(self) -> bool:
        """Write one batch. Return True if there may be more to write."""
        self.take_changes()
        batch = self.plan.take(self._clock(), self._batch)
        if batch and self._in_thread is not None:
            self._finish_batch(batch, await self._in_thread(self._target.write, batch))
        elif batch:
            self._finish_batch(batch, self._target.write(batch))
        self.written.notify()
        return bool(batch) or self.plan.has_more

    def write_now(self, urgent: Iterable[K] | None = None) -> bool:
        """Synchronously write one batch of the pending objects, or only of those in ``urgent``.

        Use this only for targets that need no worker thread.

        Returns:
            True if there may be more to write, and this write did not find the table full.
        """
        self.take_changes()
        batch = self.plan.take(self._clock(), self._batch, urgent)
        if not batch:
            return self.plan.has_more
        result = self._target.write(batch)
        self._finish_batch(batch, result)
        return not result.full

    async def write_all(self) -> None:
        """Write all pending objects that fit, yielding to the event loop between batches."""
        while True:
            if not self.write_now():
                break
            await asyncio.sleep(0)

    async def prune(self) -> None:
        """Wait for the complete desired state, delete all other objects, and then idle."""
        await self._wait_complete()
        await asyncio.sleep(PRUNE_DELAY_SECONDS)
        self.take_changes()
        pruned = 0
        for stale in self.plan.complete():
            pruned += stale
            self.wake()
            await asyncio.sleep(0)
        log.info(
            "received the complete desired state; deleting obsolete kernel entries",
            extra={"object": self._name, "desired": self.desired, "pruned": pruned},
        )
        await asyncio.Event().wait()

    async def compare(self, found: Mapping[K, V]) -> Differences[K, V]:
        """Return the drift in a table's contents, and queue its repair (:meth:`.Plan.compare`)."""
        differences: Differences[K, V] = {}
        for some in self.plan.compare(found):
            differences |= some
            await asyncio.sleep(0)
        if differences:
            self.wake()
        return differences

    def _finish_batch(self, batch: Mapping[K, V | None], result: WriteResult[K]) -> None:
        was_healthy = not self.last_error
        self.plan.finish(batch, result, self._clock())
        if self.last_error and (was_healthy or result.refused):
            log.error("%s; %d updates are pending", self.last_error, self.plan.pending)
