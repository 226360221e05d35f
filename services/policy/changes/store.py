"""Stores policies in etcd, with one atomic transaction per request.

Policies are stored exactly as accepted, so every replica computes the same policy map entries from
them, also after a restart.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from cilia.contracts.history import HistoryQuery, RevertPolicies, RollbackPolicies
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import (
    ApplyPolicies,
    ChangeAction,
    DeletePolicies,
    NodeForecast,
    PoliciesChanged,
    SyncPolicies,
)
from cilia.contracts.tables import PolicyObject
from cilia.model.shares import has_room
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.keyed_lock import KeyedLock
from cilia.store.kvstore import Etcd, TransactionTooLarge, Txn, TxnResult, get
from cilia.store.replica.history import History
from cilia.store.replica.origins import require_fence
from services.policy.changes.errors import (
    ATTEMPTS,
    MAX_POLICIES,
    ChangeTooLarge,
    PoliciesContended,
    TooManyPolicies,
    TooManyStored,
)
from services.policy.changes.plan import (
    OVERHEAD,
    ChangePlan,
    ChangeRequest,
    by_key,
    fence_of,
    plan_sync,
    read_stored,
    restore,
    write_change,
)
from services.policy.changes.reading import read_cause
from services.policy.history.revisions import documents_at
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.stored import StoredPolicy

FIRST_BACKOFF_SECONDS: Final = 0.005
MAX_BACKOFF_SECONDS: Final = 0.1
"""The bounds of the backoff after a transaction has conflicted with another replica's."""
DEFAULT_OPTIONS: Final = ApplyPolicies("")


class AdmissionCheck(Protocol):
    """The interface of :class:`services.policy.changes.capacity.Admission`."""

    async def admit(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        """Forecast the map usage of a change that will be stored. Raise Refused if it does not
        fit.
        """
        ...

    async def forecast(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        """Forecast the map usage of a dry run. Raise Refused if the change does not fit."""
        ...

    def allowing_overflow(self) -> "AdmissionCheck":
        """Return an admission that lets policy maps overflow."""
        ...

    def withdraw(self, desired: DesiredPolicies) -> None:
        """Roll back an admitted change that will not be stored."""
        ...


Reserve = Callable[[Iterable[str]], Awaitable[None]]
"""Reservation of identities for prefixes, before a policy names them."""


@dataclass(frozen=True, slots=True)
class Store:
    """Reads and writes the policies in etcd.

    Attributes:
        known: This replica's cache of the policies. It may lag behind etcd, which is safe for a
            first attempt because each transaction compares the revisions that it is based on.
        listed: Returns the prefixes that a change refers to through ``toServices``.
        distinguish_nodes: Labels the nodes for a change and its prefixes, before it is stored.
        check_kinds: Refuses the keys whose kinds some process does not know.
        distinguish_pods: Gives pods the identities that a change needs, before it is stored.
    """

    etcd: Etcd
    keys: Keys
    admission: AdmissionCheck
    reserve: Reserve
    known: Mapping[str, StoredPolicy]
    listed: Callable[[DesiredPolicies], Awaitable[Iterable[str]]]
    distinguish_nodes: Callable[[DesiredPolicies, Iterable[str]], Awaitable[None]] | None = None
    check_kinds: Callable[[Iterable[str]], Awaitable[None]] | None = None
    distinguish_pods: Callable[[DesiredPolicies], Awaitable[None]] | None = None
    locks: KeyedLock = field(default_factory=KeyedLock)
    """Serialises changes of the same policies, because all but one would conflict and retry."""

    async def apply(self, objects: Sequence[PolicyObject], request: ApplyPolicies = DEFAULT_OPTIONS) -> PoliciesChanged:
        """Store the policies of a request. Unchanged policies are not rewritten.

        Returns:
            The revision that contains all the policies, and the action for each policy.

        Raises:
            TooManyPolicies, ChangeTooLarge, TooManyEntries, PoliciesContended: Nothing was stored.
            Unavailable: A dependency did not respond. The change may have been stored.
        """
        author = objects[0].author if objects else ""
        cause = read_cause(request, "apply", author)
        return await self._change(
            ChangeRequest(
                desired=by_key(objects),
                cause=cause,
                dry_run=request.dry_run,
                based_on=request.based_on,
                may_overflow=request.allow_overflow,
            )
        )

    async def sync(self, request: SyncPolicies, rows: Mapping[str, PolicyObject]) -> PoliciesChanged:
        """Replace an owner's policies with ``rows``, but keep those from its unreadable files.

        Raises:
            OwnedByOthers, TooManyPolicies, ChangeTooLarge, TooManyEntries, PoliciesContended:
                Nothing was changed.
            Unavailable: A dependency did not respond. The change may have been stored.
        """
        records, revision = await self.etcd.range(self.keys.policies)
        for prefix in self.keys.policy_prefixes[1:]:
            records += (await self.etcd.range(prefix))[0]
        planned = plan_sync(request, rows, read_stored(self.keys, records))
        changed = {
            change.key: rows.get(change.key) for change in planned if change.action is not ChangeAction.UNCHANGED
        }
        if not changed:
            return PoliciesChanged(Revision(revision), planned)
        cause = read_cause(request, f"sync of {request.owner}", request.author)
        return await self._change(
            ChangeRequest(
                desired=changed,
                cause=cause,
                dry_run=request.dry_run,
                owner=request.owner,
                adopt=request.adopt,
                may_overflow=request.allow_overflow,
            )
        )

    async def delete(self, request: DeletePolicies) -> PoliciesChanged:
        """Remove policies, all or none.

        Raises:
            NoSuchPolicies, TooManyPolicies, ChangeTooLarge, PoliciesContended: Nothing was removed.
            Unavailable: A dependency did not respond. The policies may have been removed.
        """
        cause = read_cause(request, "delete", request.author)
        return await self._change(ChangeRequest(desired=dict.fromkeys(request.keys), cause=cause, must_exist=True))

    async def rollback(self, request: RollbackPolicies) -> PoliciesChanged:
        """Restore all policies to their state at a revision, except those from Kubernetes.

        Raises:
            HistoryTooShort, TooManyPolicies, ChangeTooLarge, TooManyEntries, PoliciesContended:
                Nothing was changed.
            Unavailable: A dependency did not respond. The change may have been stored.
        """
        rows = await History(self.etcd, self.keys.policy_revisions).since(request.revision)
        cause = read_cause(request, f"rollback to {request.revision}", request.author)
        own = [row for row in rows if not is_imported(row.change.author)]
        desired = restore(documents_at(own, request.revision), cause)
        change = ChangeRequest(desired=desired, cause=cause, dry_run=request.dry_run, spares_others=True)
        return await self._change(change)

    async def revert(self, request: RevertPolicies) -> PoliciesChanged:
        """Undo the changes of one revision.

        Raises:
            ChangedMeanwhile: A policy has changed again since that revision. For other errors, see
                :meth:`rollback`.
        """
        history = await History(self.etcd, self.keys.policy_revisions).list(HistoryQuery(revision=request.revision))
        steps = [step for row in history.rows if row.revision == request.revision for step in row.change.steps]
        cause = read_cause(request, f"revert of {request.revision}", request.author)
        desired = restore({step.key: step.before for step in steps}, cause)
        return await self._change(
            ChangeRequest(desired=desired, cause=cause, left={step.key: step.after for step in steps})
        )

    async def _change(self, request: ChangeRequest) -> PoliciesChanged:
        limit = self.etcd.limits.operations - OVERHEAD
        if len(request.desired) > limit:
            raise TooManyPolicies(len(request.desired), limit)
        if self.check_kinds:
            await self.check_kinds(key for key, row in request.desired.items() if row)
        async with self.locks.hold(*request.desired) as waited:
            return await self._change_locked(request, is_old=waited)

    async def _change_locked(self, request: ChangeRequest, *, is_old: bool) -> PoliciesChanged:
        """Store a change and its history entry in one transaction.

        Args:
            is_old: The cached policies may be outdated, so etcd is read first.
        """
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        fence = fence_of(self.keys, request.cause)
        admission = self.admission.allowing_overflow() if request.may_overflow else self.admission
        for attempt in range(ATTEMPTS):
            is_read = bool(attempt or is_old or request.needs_reading or request.keys_of_other_origin(self.known))
            keys = tuple(request.desired)
            stored, now = await self._read(keys) if is_read else (self._read_cached(keys), Revision(0))
            plan = request.plan(stored)
            if not plan.changed and not is_read:
                continue
            if not plan.changed:
                return PoliciesChanged(max((found.revision for found in stored.values()), default=now), plan.changes)
            txn = self._transaction(plan, may_overflow=request.may_overflow)
            if request.dry_run:
                shown = plan.changes if request.may_overflow else plan.detailed_changes
                return PoliciesChanged(now, shown, await admission.forecast(plan.changed))
            prefixes = (*plan.prefixes, *await self.listed(plan.changed))
            await self.reserve(prefixes)  # before the trial, so that its result can be reused
            if self.distinguish_nodes is not None:
                await self.distinguish_nodes(plan.changed, prefixes)
            if self.distinguish_pods is not None:
                await self.distinguish_pods(plan.changed)
            outcome = await self._admit_and_commit(admission, plan.changed, txn)
            if outcome.succeeded:
                return PoliciesChanged(Revision(outcome.revision), plan.changes)
            await require_fence(self.etcd, fence, request.cause.fence)
            await backoff.sleep()
        raise PoliciesContended

    async def _admit_and_commit(self, admission: AdmissionCheck, changed: DesiredPolicies, txn: Txn) -> TxnResult:
        await admission.admit(changed)
        succeeded = False
        try:
            outcome = await self.etcd.txn(txn)
            succeeded = outcome.succeeded
        finally:
            if not succeeded:
                admission.withdraw(changed)
        return outcome

    def _transaction(self, plan: ChangePlan, *, may_overflow: bool) -> Txn:
        """Return the transaction of a change.

        Raises:
            TooManyStored: There would be too many policies.
            ChangeTooLarge: The transaction exceeds etcd's limits.
        """
        created = [each.key for each in plan.changes if each.action is ChangeAction.CREATED]
        if not (may_overflow or has_room(MAX_POLICIES, self.known, created)):
            raise TooManyStored(len(self.known) + len(created))
        txn = write_change(self.keys, plan)
        try:
            self.etcd.limits.check(txn.request())
        except TransactionTooLarge as error:
            raise ChangeTooLarge(len(plan.changed), error) from error
        return txn

    def _read_cached(self, keys: Iterable[str]) -> dict[str, StoredPolicy]:
        return {key: self.known[key] for key in keys if key in self.known}

    async def _read(self, keys: Iterable[str]) -> tuple[dict[str, StoredPolicy], Revision]:
        outcome = await self.etcd.txn(Txn((), [get(self.keys.policy(key)) for key in keys]))
        return read_stored(self.keys, outcome.records), Revision(outcome.revision)
