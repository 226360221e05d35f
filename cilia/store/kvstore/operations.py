"""Builds the conditions and operations of etcd transactions, and represents their results."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from functools import lru_cache
from typing import Any, Final

from cilia.store.kvstore.schema import message

_EQUAL: Final = 0  # Compare.CompareResult
_GREATER: Final = 1
_LESS: Final = 2
_VERSION, _CREATE, _MOD, _VALUE = 0, 1, 2, 3  # Compare.CompareTarget
_REVISIONS: Final = {_CREATE: "create_revision", _MOD: "mod_revision"}
_MIN_REVISION: Final = -1
"""A revision below that of every key. It makes a condition fail."""
_remembered = lru_cache(maxsize=512)
"""Caches protobuf messages. They are never modified, and a burst of requests repeats a few."""


class KeyAccess(IntEnum):
    """Effect of an operation on its key."""

    READ = auto()
    WRITE = auto()
    DELETE = auto()
    RANGE = auto()
    """Reads or deletes a range of keys."""


@dataclass(frozen=True, slots=True)
class Record:
    """A key and its value, as of a revision."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    lease: int = 0
    """ID of the key's lease; 0 if it has none."""

    @classmethod
    def read(cls, kv: Any, base: int = 0) -> "Record":
        """Read etcd's KeyValue, and add the current history's offset to its revisions."""
        key, created = kv.key.decode(errors="backslashreplace"), kv.create_revision
        return cls(key, kv.value, created and created + base, kv.mod_revision + base, kv.lease)

    def with_offset(self, base: int) -> "Record":
        """Return the record with ``base``, the current history's offset, added to its revisions."""
        created = self.create_revision and self.create_revision + base
        return replace(self, create_revision=created, mod_revision=self.mod_revision + base)


@dataclass(frozen=True, slots=True)
class Event:
    """A change of one key.

    ``record`` is the new state. For a deletion, it has only the key and the deleting revision.
    """

    record: Record
    removed: bool

    @property
    def key(self) -> str:
        """The key that changed."""
        return self.record.key

    @property
    def revision(self) -> int:
        """The revision of the change."""
        return self.record.mod_revision


@dataclass(frozen=True, slots=True)
class Op:
    """One operation, as etcd's RequestOp."""

    request: Any
    key: str
    touch: KeyAccess


@dataclass(frozen=True, slots=True)
class Compare:
    """One condition, as etcd's Compare."""

    request: Any
    key: str
    touch: KeyAccess = KeyAccess.READ

    def without_offset(self, base: int) -> "Compare":
        """Return the condition with ``base``, the history's offset, subtracted from its revision.

        A condition on a revision of an earlier history always fails.
        """
        field = _REVISIONS.get(self.request.target)
        revision = getattr(self.request, field) if field else 0
        if not revision:
            return self
        request = message("Compare")()
        request.CopyFrom(self.request)
        setattr(request, field or "", revision - base if revision > base else _MIN_REVISION)
        return Compare(request, self.key, self.touch)


@dataclass(frozen=True, slots=True)
class Txn:
    """An atomic transaction: run ``success`` if all ``compares`` are true, otherwise
    ``failure``.
    """

    compares: Sequence[Compare]
    success: Sequence[Op]
    failure: Sequence[Op] = ()

    def without_offset(self, base: int) -> "Txn":
        """Return the transaction with etcd's own revisions; see :meth:`Compare.without_offset`."""
        return replace(self, compares=[compare.without_offset(base) for compare in self.compares])

    def request(self) -> Any:
        """Return etcd's TxnRequest."""
        return message("TxnRequest")(
            compare=[compare.request for compare in self.compares],
            success=[op.request for op in self.success],
            failure=[op.request for op in self.failure],
        )


@dataclass(frozen=True, slots=True)
class TxnResult:
    """Result of a transaction; ``records`` are those that its reads found, in order."""

    succeeded: bool
    revision: int
    records: tuple[Record, ...]

    @classmethod
    def read(cls, response: Any, revision: int) -> "TxnResult":
        """Convert etcd's TxnResponse. A batched transaction gets the revision of its batch."""
        found = [Record.read(kv) for part in response.responses for kv in part.response_range.kvs]
        return cls(response.succeeded, revision, tuple(found))

    def with_offset(self, base: int) -> "TxnResult":
        """Return the result with ``base``, the current history's offset, added to its revisions."""
        return TxnResult(self.succeeded, self.revision + base, tuple(each.with_offset(base) for each in self.records))

    def value(self, key: str) -> bytes | None:
        """Return the value that a read of the transaction found for ``key``."""
        return next((record.value for record in self.records if record.key == key), None)


def prefix_end(prefix: str) -> bytes:
    """Return the exclusive end of the range of keys that begin with ``prefix``."""
    raw = prefix.encode()
    if not raw:
        return b"\0"
    return raw[:-1] + bytes([raw[-1] + 1])


@_remembered
def get(key: str) -> Op:
    """Read a key."""
    request = message("RequestOp")(request_range=message("RangeRequest")(key=key.encode()))
    return Op(request, key, KeyAccess.READ)


def get_prefix(prefix: str, limit: int = 0) -> Op:
    """Read up to ``limit`` keys under ``prefix``; 0 means no limit."""
    request = message("RangeRequest")(key=prefix.encode(), range_end=prefix_end(prefix), limit=limit)
    return Op(message("RequestOp")(request_range=request), prefix, KeyAccess.RANGE)


def put(key: str, value: bytes, lease: int = 0) -> Op:
    """Write a key, and attach it to ``lease`` unless that is 0."""
    request = message("PutRequest")(key=key.encode(), value=value, lease=lease)
    return Op(message("RequestOp")(request_put=request), key, KeyAccess.WRITE)


@_remembered
def delete(key: str) -> Op:
    """Remove a key."""
    request = message("RequestOp")(request_delete_range=message("DeleteRangeRequest")(key=key.encode()))
    return Op(request, key, KeyAccess.DELETE)


def delete_prefix(prefix: str) -> Op:
    """Delete all keys under ``prefix``."""
    request = message("DeleteRangeRequest")(key=prefix.encode(), range_end=prefix_end(prefix))
    return Op(message("RequestOp")(request_delete_range=request), prefix, KeyAccess.RANGE)


@_remembered
def created_at(key: str, revision: int) -> Compare:
    """Condition: the key exists, and was created at ``revision``."""
    return Compare(message("Compare")(result=_EQUAL, target=_CREATE, key=key.encode(), create_revision=revision), key)


def absent(key: str) -> Compare:
    """Condition: the key does not exist."""
    return created_at(key, 0)


def present(key: str) -> Compare:
    """Condition: the key exists."""
    return Compare(message("Compare")(result=_GREATER, target=_CREATE, key=key.encode(), create_revision=0), key)


def absent_prefix(prefix: str) -> Compare:
    """Condition: no key begins with ``prefix``.

    etcd applies the comparison to each key in the range, so it succeeds only for an empty range.
    """
    request = message("Compare")(result=_EQUAL, target=_CREATE, key=prefix.encode(), create_revision=0)
    request.range_end = prefix_end(prefix)
    return Compare(request, prefix, KeyAccess.RANGE)


def unchanged(key: str, mod_revision: int) -> Compare:
    """Condition: the key was last written at ``mod_revision``."""
    return Compare(message("Compare")(result=_EQUAL, target=_MOD, key=key.encode(), mod_revision=mod_revision), key)


def unchanged_prefix(prefix: str, revision: int) -> Compare:
    """Condition: no key under ``prefix`` was written after ``revision``. It ignores deletions."""
    request = message("Compare")(result=_LESS, target=_MOD, key=prefix.encode(), mod_revision=revision + 1)
    request.range_end = prefix_end(prefix)
    return Compare(request, prefix, KeyAccess.RANGE)


@_remembered
def value_is(key: str, value: bytes) -> Compare:
    """Condition: the key exists with this value."""
    return Compare(message("Compare")(result=_EQUAL, target=_VALUE, key=key.encode(), value=value), key)
