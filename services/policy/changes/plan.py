"""Decides whether a request creates, updates, deletes or keeps each policy. No I/O."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from msgspec.structs import replace

from cilia.contracts.origins import Fence, is_imported
from cilia.contracts.policies import ChangeAction, PolicyChange, SyncPolicies
from cilia.contracts.tables import PolicyObject, policy_object_key
from cilia.model.policy.stored.policies import prefixes_of
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.diagnostics.telemetry import traceparent
from cilia.store.replica.origins import OtherOrigin
from services.policy.changes.errors import ConcurrentChange, NoSuchPolicies, OwnedByOthers
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.stored import StoredPolicy


@dataclass(frozen=True, slots=True)
class ChangeCause:
    """Reason and author of a change; ``time_ns`` in Unix time."""

    text: str
    author: str
    time_ns: int = field(default_factory=time.time_ns)
    message: str = ""
    fence: Fence | None = None
    needs_confirmation: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeRequest:
    """The desired policies of a request, before they are compared with etcd.

    Attributes:
        must_exist: It is an error if a policy to delete does not exist.
        owner: The owner of the policies in a sync; otherwise empty.
        adopt: The owner takes over policies that have no owner.
        based_on: Key -> ``applied_ns`` that the stored policy must have; 0 if it must not exist.
        left: Key -> document that the stored policy must have; empty if it must not exist.
        spares_others: Skip the policies of the other origin instead of rejecting the request.
        may_overflow: Accept the change even if it exceeds a policy map or the number of policies.
    """

    desired: DesiredPolicies
    cause: ChangeCause
    dry_run: bool = False
    must_exist: bool = False
    owner: str = ""
    adopt: bool = False
    based_on: Mapping[str, int] = field(default_factory=dict)
    left: Mapping[str, str] = field(default_factory=dict)
    spares_others: bool = False
    may_overflow: bool = False

    @property
    def needs_reading(self) -> bool:
        """Whether the response depends on the stored policies, so that etcd must be read first."""
        return bool(self.dry_run or self.must_exist or self.owner or self.based_on or self.left)

    def keys_of_other_origin(self, stored: Mapping[str, StoredPolicy]) -> list[str]:
        """Return the keys that were stored from the other origin: Kubernetes or Cilia's own API."""
        own = is_imported(self.cause.author)
        return [key for key in self.desired if key in stored and is_imported(stored[key].row.author) != own]

    def plan(self, stored: Mapping[str, StoredPolicy]) -> "ChangePlan":
        """Compare the request with the stored policies, and return the plan.

        Raises:
            NoSuchPolicies, OwnedByOthers, ConcurrentChange, OtherOrigin: The change is not allowed.
        """
        others = self.keys_of_other_origin(stored)
        if others and not self.spares_others:
            raise OtherOrigin(others[0], stored[others[0]].row.author)
        for key, applied_ns in self.based_on.items():
            if applied_ns != (stored[key].row.applied_ns if key in stored else 0):
                raise ConcurrentChange(key)
        for key, document in self.left.items():
            if document != (stored[key].row.document if key in stored else ""):
                raise ConcurrentChange(key)
        missing = [key for key in self.desired if key not in stored]
        if self.must_exist and missing:
            raise NoSuchPolicies(missing)
        if self.owner:
            rows = check_owners(self.desired, stored, self.owner, adopt=self.adopt)
        else:
            rows = keep_owners(self.desired, stored)
        for key in others:
            del rows[key]
        return ChangePlan(rows, stored, self.cause, self.owner)


@dataclass(frozen=True)
class ChangePlan:
    """A policy change, with the stored policies that it is based on.

    Attributes:
        rows: The desired policies by key; None deletes a policy.
        stored: The current versions of those policies that exist.
        owner: The owner of the policies in a sync.
    """

    rows: DesiredPolicies
    stored: Mapping[str, StoredPolicy]
    cause: ChangeCause
    owner: str = ""

    @cached_property
    def changes(self) -> tuple[PolicyChange, ...]:
        """Action for each policy."""
        others = {key: each.row.owner for key, each in self.stored.items() if each.row.owner != self.owner}
        return tuple(replace(each, owner=others.get(each.key, "")) for each in plan_apply(self.rows, self.stored))

    @cached_property
    def changed(self) -> DesiredPolicies:
        """The policies that are written or removed."""
        return {
            change.key: self.rows[change.key] for change in self.changes if change.action is not ChangeAction.UNCHANGED
        }

    @property
    def prefixes(self) -> tuple[str, ...]:
        """Prefixes that need an identity before the change is stored."""
        return tuple(prefix for row in self.changed.values() if row is not None for prefix in row.prefixes)

    def documents(self, key: str) -> tuple[str, str]:
        """Return a policy's document before and after; empty where there is none."""
        row = self.rows[key]
        before = self.stored[key].row.document if key in self.stored else ""
        return before, row.document if row is not None else ""

    @property
    def detailed_changes(self) -> tuple[PolicyChange, ...]:
        """Action for each policy, with its documents before and after."""
        return tuple(
            PolicyChange(each.key, each.action, *self.documents(each.key), owner=each.owner) for each in self.changes
        )


def plan_apply(desired: DesiredPolicies, stored: Mapping[str, StoredPolicy]) -> tuple[PolicyChange, ...]:
    """Return the action for each policy, by comparing document, owner and file. None deletes."""

    def action(key: str, row: PolicyObject | None) -> ChangeAction:
        if row is None:
            return ChangeAction.DELETED if key in stored else ChangeAction.UNCHANGED
        if key not in stored:
            return ChangeAction.CREATED
        before = stored[key].row
        is_same = (before.document, before.owner, before.file) == (row.document, row.owner, row.file)
        return ChangeAction.UNCHANGED if is_same else ChangeAction.CHANGED

    return tuple(PolicyChange(key, action(key, row)) for key, row in desired.items())


def plan_sync(
    request: SyncPolicies, rows: Mapping[str, PolicyObject], stored: Mapping[str, StoredPolicy]
) -> tuple[PolicyChange, ...]:
    """Plan a sync. An owner's policy that is in no file is deleted, unless its file is
    unreadable.
    """
    gone = {
        key: None
        for key, found in stored.items()
        if found.row.owner == request.owner and key not in rows and found.row.file not in request.keep
    }
    return plan_apply({**rows, **gone}, stored)


def check_owners(
    desired: DesiredPolicies, stored: Mapping[str, StoredPolicy], owner: str, *, adopt: bool
) -> dict[str, PolicyObject | None]:
    """Return the changes that an owner may make. A policy that now has another owner is not
    deleted.

    Raises:
        OwnedByOthers: The change would overwrite a policy that this owner does not own.
    """
    others = {key: stored[key].row for key in desired if key in stored and stored[key].row.owner != owner}
    for key, row in others.items():
        if desired[key] is not None and (row.owner or not adopt):
            raise OwnedByOthers(key, row)
    return {key: row for key, row in desired.items() if row is not None or key not in others}


def keep_owners(desired: DesiredPolicies, stored: Mapping[str, StoredPolicy]) -> dict[str, PolicyObject | None]:
    """Return the desired policies with their stored owner and file, for a change outside a sync."""
    owners = {key: (stored[key].row.owner, stored[key].row.file) for key in desired if key in stored}
    return {
        key: replace(row, owner=owners[key][0], file=owners[key][1]) if row and key in owners else row
        for key, row in desired.items()
    }


def restore(documents: Mapping[str, str], cause: ChangeCause) -> DesiredPolicies:
    """Convert documents from the history into desired policies. An empty document is a deletion."""
    return {key: _restore(key, document, cause) if document else None for key, document in documents.items()}


def _restore(key: str, document: str, cause: ChangeCause) -> PolicyObject:
    kind, namespace, name = key.split("/")
    row = PolicyObject(kind, namespace, name, document, cause.author, cause.time_ns, traceparent())
    return replace(row, prefixes=prefixes_of(load_policy(row).policy))


def object_key(row: PolicyObject) -> str:
    """Return the key of a policy object."""
    return policy_object_key(row.kind, row.namespace, row.name)


def by_key(objects: Sequence[PolicyObject]) -> dict[str, PolicyObject]:
    """Return policy objects by their keys."""
    return {object_key(row): row for row in objects}
