"""Builds the etcd transaction that stores a policy change and its history entry. No I/O."""

from collections.abc import Iterable
from typing import Final

import msgspec

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Cause, Keys
from cilia.contracts.principals import Role
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.stored.policies import unreadable_row
from cilia.runtime.diagnostics.telemetry import traceparent
from cilia.store.kvstore import Compare, Op, Record, Txn, absent, delete, put, unchanged
from cilia.store.replica.history import record_change
from cilia.store.replica.origins import fence_conditions
from services.policy.changes.plan import ChangeCause, ChangePlan
from services.policy.resolution.stored import StoredPolicy

OVERHEAD: Final = 2
"""The number of extra operations in each transaction: the change's cause and its history entry."""

_OBJECT_DECODER: Final = msgspec.json.Decoder(PolicyObject)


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
