"""Periodically deletes unused identities from etcd. Only the leading replica does this."""

import asyncio
import logging
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from typing import assert_never

from cilia.contracts.ids import Identity, Revision
from cilia.contracts.keys import Keys
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Txn, TxnResult, absent, absent_prefix, delete, get, put, unchanged, value_is
from services.identity.cache import IdentityCache
from services.identity.gc_plan import Delete, Mark, Step, Unmark, plan_round, recent_prefixes

log = logging.getLogger(__name__)


@dataclass(slots=True)
class GCCounters:
    """Steps of garbage collection that were carried out."""

    marked: int = counter("identities marked as unused")
    deleted: int = counter("identities deleted")
    kept: int = counter("identities kept because they were used or changed during garbage collection")
    failed_rounds: int = counter("garbage collection rounds aborted because etcd was unavailable")


@dataclass(frozen=True, slots=True)
class IdentityGC:
    """Marks and deletes unused identities."""

    etcd: Etcd
    keys: Keys
    cache: IdentityCache
    elected: Callable[[], bool]
    round_seconds: float
    steps_per_second: float
    counters: GCCounters

    async def run(self) -> None:
        """Run a round every ``round_seconds``, until cancelled.

        Two overlapping leaders are harmless, because a deletion requires an unchanged mark.
        """
        marks: Mapping[Identity, Revision] = dict(self.cache.marks)
        unused = self.cache.unused()
        while True:
            await asyncio.sleep(self.round_seconds)
            before, unused = unused, self.cache.unused()
            marks = await self.collect(marks, spared=recent_prefixes(unused, before)) if self.elected() else {}

    async def collect(
        self,
        marks_before: Mapping[Identity, Revision],
        *,
        among: Container[Identity] | None = None,
        spared: Container[Identity] = (),
    ) -> Mapping[Identity, Revision]:
        """Run one round, and return the marks that it saw as input for the next round.

        Args:
            among: Restricts the round to these identities; None means all.
            spared: Identities to skip.
        """
        marks, unused = dict(self.cache.marks), self.cache.unused()
        steps = plan_round(unused=unused, marks=marks, marks_before=marks_before, known=self.cache.identities)
        steps = [step for step in steps if step.identity not in spared]
        try:
            await self._execute_steps([step for step in steps if among is None or step.identity in among])
        except Unavailable as error:  # the next round plans the remaining steps
            self.counters.failed_rounds += 1
            log.warning("failed to garbage-collect identities, will retry: %s", error)
        return marks

    async def _execute_steps(self, steps: list[Step]) -> None:
        for step in steps:
            if not self.elected():
                return
            outcome = await self.etcd.txn(self._transaction(step))
            if isinstance(step, Delete) and not outcome.succeeded and self._has_replacement(step, outcome):
                outcome = await self.etcd.txn(self._deletion(step))
            match step, outcome.succeeded:
                case Mark(), True:
                    self.counters.marked += 1
                case Delete(identity=identity), True:
                    self.counters.deleted += 1
                    log.info("deleted an unused identity", extra={"identity": identity})
                case _, False:
                    self.counters.kept += 1
            await asyncio.sleep(1 / self.steps_per_second)

    def _transaction(self, step: Step) -> Txn:
        keys = self.keys
        mark, master = keys.identity_unused(step.identity), keys.identity(step.identity)
        match step:
            case Mark(_, master_revision):
                return Txn((unchanged(master, master_revision), absent(mark)), (put(mark, b""),))
            case Unmark(_, mark_revision):
                return Txn((unchanged(mark, mark_revision), absent(master)), (delete(mark),))
            case Delete(identity, _, canonical):
                value, alone = keys.identity_value(canonical), self._deletion(step)
                is_its_own = value_is(value, str(identity).encode())
                return Txn((*alone.compares, is_its_own), (*alone.success, delete(value)), (get(value),))
            case _:
                assert_never(step)

    def _deletion(self, step: Delete) -> Txn:
        """Return the deletion of an identity without the key of its labels."""
        mark, master = self.keys.identity_unused(step.identity), self.keys.identity(step.identity)
        unreferenced = absent_prefix(f"{self.keys.identity_refs}{step.identity}/")
        return Txn((unchanged(mark, step.mark_revision), unreferenced), (delete(master), delete(mark)))

    def _has_replacement(self, step: Delete, refused: TxnResult) -> bool:
        """Return True if the key of an identity's labels was moved to a replacement identity.

        The replacement (renumbering.py) may have been deleted since. The key never points back to
        the old identity while that exists.
        """
        return refused.value(self.keys.identity_value(step.canonical)) != str(step.identity).encode()
