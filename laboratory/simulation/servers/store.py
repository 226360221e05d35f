"""An in-memory model of etcd's key-value store, which turns v3 requests into responses and events.

A request that changes anything creates exactly one revision, even with nested transactions. All
comparisons are evaluated before any operation runs, as in etcd's server/etcdserver/txn.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from operator import eq, gt, lt, ne
from typing import Any, Final

import grpc

from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.schema import message

KeyValue, Event, RangeResponse = message("KeyValue"), message("Event"), message("RangeResponse")
PUT, DELETE = 0, 1  # mvccpb.Event.EventType
RESULTS: Final[tuple[Callable[[Any, Any], bool], ...]] = (eq, gt, lt, ne)
TARGETS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
MAX_OPERATIONS: Final = EtcdConfig().max_txn_ops
"""The server's --max-txn-ops."""


class EtcdError(Exception):
    """An error response, with etcd's gRPC status code and message."""

    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(details)
        self.code = code
        self.details = details


def _refusal(code: grpc.StatusCode, details: str) -> EtcdError:
    return EtcdError(code, f"etcdserver: {details}")


class Store:
    """Keys, their history and their leases.

    Attributes:
        log: The events of all uncompacted revisions, in order.
    """

    def __init__(self, max_operations: int = MAX_OPERATIONS) -> None:
        self.revision = 1
        self.compacted = 0
        self.log: list[Any] = []
        self.leases: dict[int, int] = {}
        """Lease -> its time to live, in seconds."""
        self._max_operations = max_operations
        self._keys: list[bytes] = []
        """All keys of which a version is kept, in order."""
        self._versions: dict[bytes, list[tuple[int, Any]]] = {}
        """Key -> (revision, KeyValue or None), in order."""
        self._leased: dict[int, dict[bytes, None]] = {}

    def range(self, request: Any) -> Any:
        """Answer a RangeRequest."""
        revision = request.revision or self.revision
        if revision > self.revision:
            raise _refusal(grpc.StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision")
        if revision < self.compacted:
            raise _refusal(grpc.StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted")
        found = list(self._at(revision, request.key, request.range_end))
        taken = found[: request.limit] if request.limit else found
        response = RangeResponse(count=len(found), more=len(taken) < len(found))
        if not request.count_only:
            response.kvs.extend(taken)
        return response

    def txn(self, request: Any) -> Any:
        """Execute a TxnRequest atomically."""
        self._check(request)
        _check_duplicates(request)
        chosen = self._choose(request)
        self._check_leases(request, chosen)
        changes: list[Any] = []
        response = self._carry_out(request, chosen, changes)
        self._commit(changes)
        return response

    def grant(self, lease: int, seconds: int) -> None:
        """Make a lease."""
        if lease in self.leases:
            raise _refusal(grpc.StatusCode.FAILED_PRECONDITION, "lease already exists")
        self.leases[lease] = seconds
        self._leased[lease] = {}

    def revoke(self, lease: int) -> None:
        """End a lease, and its keys with it."""
        if lease not in self.leases:
            raise _refusal(grpc.StatusCode.NOT_FOUND, "requested lease not found")
        changes: list[Any] = []
        for key in sorted(self._leased.pop(lease)):
            self._delete(key, b"", changes)
        del self.leases[lease]
        self._commit(changes)

    def compact(self, revision: int) -> None:
        """Discard the versions that were replaced before a revision."""
        if revision <= self.compacted:
            raise _refusal(grpc.StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted")
        if revision > self.revision:
            raise _refusal(grpc.StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision")
        self.compacted = revision
        del self.log[: bisect_left(self.log, revision, key=_revision_of)]
        for key in list(self._keys):
            versions = self._versions[key]
            kept = versions[max(bisect_right(versions, revision, key=_first) - 1, 0) :]
            if kept[0][1] is None and kept[0][0] <= revision:
                kept = kept[1:]
            if kept:
                self._versions[key] = kept
            else:
                del self._versions[key]
                del self._keys[bisect_left(self._keys, key)]

    def events(self, start: int, key: bytes, end: bytes) -> list[Any]:
        """Return the events of a range from a revision on."""
        first = bisect_left(self.log, start, key=_revision_of)
        return [event for event in self.log[first:] if _is_within(event.kv.key, key, end)]

    # reading

    def _at(self, revision: int, key: bytes, end: bytes) -> Iterator[Any]:
        for name in self._names(key, end):
            versions = self._versions[name]
            at = len(versions) - 1
            while at >= 0 and versions[at][0] > revision:
                at -= 1
            if at >= 0 and versions[at][1] is not None:
                yield versions[at][1]

    def _names(self, key: bytes, end: bytes) -> list[bytes]:
        if not end:
            return [key] if key in self._versions else []
        last = len(self._keys) if end == b"\0" else bisect_left(self._keys, end)
        return self._keys[bisect_left(self._keys, key) : last]

    # transactions: the outcome of all conditions comes first, by the id of each TxnRequest

    def _check(self, request: Any) -> None:
        if max(len(request.compare), len(request.success), len(request.failure)) > self._max_operations:
            raise _refusal(grpc.StatusCode.INVALID_ARGUMENT, "too many operations in txn request")
        for op in (*request.success, *request.failure):
            if op.WhichOneof("request") == "request_txn":
                self._check(op.request_txn)

    def _choose(self, request: Any) -> tuple[bool, list[Any]]:
        """Return whether the conditions hold, and the same for each nested transaction."""
        holds = all(map(self._holds, request.compare))
        branch = request.success if holds else request.failure
        return holds, [self._choose(op.request_txn) if _is_txn(op) else None for op in branch]

    def _holds(self, compare: Any) -> bool:
        target = TARGETS[compare.target]
        wanted, is_true = getattr(compare, target), RESULTS[compare.result]
        found = list(self._at(self.revision, compare.key, compare.range_end))
        if not found:
            return target != "value" and is_true(0, wanted)
        return all(is_true(getattr(kv, target), wanted) for kv in found)

    def _check_leases(self, request: Any, chosen: tuple[bool, list[Any]]) -> None:
        for op, nested in zip(request.success if chosen[0] else request.failure, chosen[1], strict=True):
            if nested is not None:
                self._check_leases(op.request_txn, nested)
            elif op.request_put.lease and op.request_put.lease not in self.leases:
                raise _refusal(grpc.StatusCode.NOT_FOUND, "requested lease not found")

    def _carry_out(self, request: Any, chosen: tuple[bool, list[Any]], changes: list[Any]) -> Any:
        holds, nested = chosen
        response = message("TxnResponse")(succeeded=holds)
        response.header.revision = self.revision
        for op, inner in zip(request.success if holds else request.failure, nested, strict=True):
            answer = response.responses.add()
            match op.WhichOneof("request"):
                case "request_txn":
                    answer.response_txn.CopyFrom(self._carry_out(op.request_txn, inner, changes))
                case "request_put":
                    self._put(op.request_put, changes)
                    answer.response_put.SetInParent()
                case "request_delete_range":
                    part = op.request_delete_range
                    answer.response_delete_range.deleted = self._delete(part.key, part.range_end, changes)
                case "request_range":
                    answer.response_range.CopyFrom(self._range_within(op.request_range, changes))
        return response

    def _range_within(self, request: Any, changes: list[Any]) -> Any:
        """Read with what the transaction has written so far."""
        if not changes or request.revision:
            return self.range(request)
        present = {kv.key: kv for kv in self._at(self.revision, request.key, request.range_end)}
        for event in changes:
            if _is_within(event.kv.key, request.key, request.range_end):
                present.pop(event.kv.key, None)
                if event.type == PUT:
                    present[event.kv.key] = event.kv
        return RangeResponse(count=len(present), kvs=[present[key] for key in sorted(present)])

    def _put(self, request: Any, changes: list[Any]) -> None:
        former = self._live(request.key, changes)
        fresh = self.revision + 1
        kv = KeyValue(
            key=request.key,
            value=request.value,
            lease=request.lease,
            mod_revision=fresh,
            create_revision=former.create_revision if former else fresh,
            version=(former.version if former else 0) + 1,
        )
        changes.append(Event(type=PUT, kv=kv))

    def _live(self, key: bytes, changes: Iterable[Any]) -> Any:
        for event in reversed([*changes]):
            if event.kv.key == key:
                return event.kv if event.type == PUT else None
        return next(self._at(self.revision, key, b""), None)

    def _delete(self, key: bytes, end: bytes, changes: list[Any]) -> int:
        written = {event.kv.key: event.type for event in changes}
        present = {kv.key for kv in self._at(self.revision, key, end)} | {
            name for name in written if _is_within(name, key, end)
        }
        gone = sorted(name for name in present if written.get(name) != DELETE)
        changes += [Event(type=DELETE, kv=KeyValue(key=name, mod_revision=self.revision + 1)) for name in gone]
        return len(gone)

    def _commit(self, changes: list[Any]) -> None:
        if not changes:
            return
        self.revision += 1
        self.log += changes
        for event in changes:
            key = event.kv.key
            if key not in self._versions:
                insort(self._keys, key)
                self._versions[key] = []
            versions = self._versions[key]
            former = versions[-1][1] if versions else None
            if former is not None and former.lease:
                self._leased.get(former.lease, {}).pop(key, None)
            kv = event.kv if event.type == PUT else None
            if versions and versions[-1][0] == self.revision:
                versions.pop()
            versions.append((self.revision, kv))
            if kv is not None and kv.lease:
                self._leased[kv.lease][key] = None


def _is_txn(op: Any) -> bool:
    return bool(op.WhichOneof("request") == "request_txn")


def _is_within(name: bytes, key: bytes, end: bytes) -> bool:
    return name == key if not end else name >= key and (end == b"\0" or name < end)


def _revision_of(event: Any) -> int:
    return int(event.kv.mod_revision)


def _first(version: tuple[int, Any]) -> int:
    return version[0]


Written = tuple[dict[bytes, None], list[tuple[bytes, bytes]]]
"""Keys that are put, and ranges that are deleted."""


def _check_duplicates(request: Any) -> None:
    """Refuse a transaction that might put a key twice, or put and delete it."""
    for branch in (request.success, request.failure):
        _written(branch)


def _written(operations: Iterable[Any]) -> Written:
    """Return what a branch writes, as checkIntervals of server/etcdserver/api/v3rpc/key.go does."""
    puts: dict[bytes, None] = {}
    deletes = [(op.request_delete_range.key, op.request_delete_range.range_end) for op in operations if _is_delete(op)]
    for op in sorted(operations, key=_is_txn, reverse=True):
        fresh: dict[bytes, None] = {}
        inner: list[tuple[bytes, bytes]] = []
        if _is_txn(op):
            for more, gone in map(_written, (op.request_txn.success, op.request_txn.failure)):
                fresh |= more
                inner += gone
        elif op.WhichOneof("request") == "request_put":
            fresh[op.request_put.key] = None
        if any(key in puts or any(_is_within(key, *gone) for gone in deletes) for key in fresh):
            raise _refusal(grpc.StatusCode.INVALID_ARGUMENT, "duplicate key given in txn request")
        puts |= fresh
        deletes += inner
    return puts, deletes


def _is_delete(op: Any) -> bool:
    return bool(op.WhichOneof("request") == "request_delete_range")
