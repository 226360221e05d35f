"""Decides what a request does to each policy, and builds its etcd transaction. No I/O."""

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Cause, Keys
from cilia.contracts.origins import Fence, is_imported
from cilia.contracts.policies import ChangeAction, PolicyChange, SyncPolicies
from cilia.contracts.principals import Role
from cilia.contracts.tables import PolicyObject, policy_object_key
from cilia.model.policy.stored.policies import prefixes_of, unreadable_row
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.diagnostics.telemetry import traceparent
from cilia.store.kvstore import Compare, Op, Record, Txn, absent, delete, put, unchanged
from cilia.store.replica.history import record_change
from cilia.store.replica.origins import OtherOrigin, fence_conditions
from services.policy.changes.errors import ConcurrentChange, NoSuchPolicies, OwnedByOthers
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.stored import StoredPolicy

OVERHEAD: Final = 2
"""The number of extra operations in each transaction: the change's cause and its history entry."""

_OBJECT_DECODER: Final = msgspec.json.Decoder(PolicyObject)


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


def write_change(keys: Keys, plan: ChangePlan) -> Txn:
    """Return the transaction that stores a change if no policy has changed since it was read."""
    return Txn(
        [*fence_of(keys, plan.cause), *(_if_unchanged(keys, plan, key) for key in plan.rows)], _operations(keys, plan)
    )


def fence_of(keys: Keys, cause: ChangeCause) -> list[Compare]:
    """Return the fencing conditions for a change's author.

    Raises:
        Fenced: The request falsely claims to come from the kubernetes component.
    """
    return fence_conditions(keys, Role.POLICY, cause.author, cause.fence)


def _if_unchanged(keys: Keys, plan: ChangePlan, key: str) -> Compare:
    if key in plan.stored:
        return unchanged(keys.policy(key), plan.stored[key].revision)
    return absent(keys.policy(key))


def _operations(keys: Keys, plan: ChangePlan) -> list[Op]:
    cause = plan.cause
    steps = tuple(PolicyStep(key, *plan.documents(key)) for key in plan.changed)
    writes = [
        delete(keys.policy(key)) if row is None else put(keys.policy(key), msgspec.json.encode(row))
        for key, row in plan.changed.items()
    ]
    if cause.needs_confirmation:
        writes.append(put(keys.hosts.manual, b""))
    known = put(keys.policy_cause, msgspec.json.encode(Cause(traceparent(), cause.time_ns)))
    revision = PolicyRevision(cause.author, cause.time_ns, cause.text, steps, cause.message)
    return [*writes, known, record_change(keys.policy_revisions, revision)]


def read_stored(keys: Keys, records: Iterable[Record]) -> dict[str, StoredPolicy]:
    """Decode etcd records into policies, by key."""
    names = ((record, keys.object_key(record.key)) for record in records)
    return {name: StoredPolicy(_read(name, record.value), Revision(record.mod_revision)) for record, name in names}


def _read(key: str, value: bytes) -> PolicyObject:
    """Decode a policy. An undecodable value gets an empty document, so it can still be replaced or
    deleted.
    """
    try:
        return _OBJECT_DECODER.decode(value)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return unreadable_row(key)
