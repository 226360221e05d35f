"""Group commit: batches the transactions that arrive while another one is in flight to etcd.

Each etcd request costs a Raft entry and an fsync, so a burst of small transactions is disk-bound.
Transactions nested in one outer transaction share that cost.

etcd evaluates all nested conditions before it executes any operation. Transactions are therefore
batched only if none writes a key that another reads or writes, which makes the result serialisable.
Two reads or two deletes of a key do not conflict. A transaction on a key range is sent alone.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from cilia.runtime.concurrency.deadline import DeadlineExceeded, current_deadline, use_deadline
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.kvstore.errors import KvstoreError, OutOfSpace
from cilia.store.kvstore.limits import Limits, count_operations
from cilia.store.kvstore.operations import Compare, KeyAccess, Op, Txn, TxnResult
from cilia.store.kvstore.schema import message

Send = Callable[[Any], Awaitable[Any]]
"""Sends a TxnRequest, and returns the TxnResponse."""


@dataclass(frozen=True, slots=True)
class _Keys:
    """Keys that transactions touch."""

    read: frozenset[str] = frozenset()
    written: frozenset[str] = frozenset()
    deleted: frozenset[str] = frozenset()

    def __or__(self, other: "_Keys") -> "_Keys":
        return _Keys(self.read | other.read, self.written | other.written, self.deleted | other.deleted)

    def conflict(self, other: "_Keys") -> bool:
        """Return True if either side changes a key that the other uses, unless both delete it."""
        return not (
            self.written.isdisjoint(other.written | other.deleted | other.read)
            and self.deleted.isdisjoint(other.written | other.read)
            and self.read.isdisjoint(other.written | other.deleted)
        )


@dataclass(eq=False, slots=True)
class _PendingTxn:
    request: Any
    keys: _Keys | None
    """The keys that the transaction uses; None if it uses a key range."""
    depth: int
    """Length of the transaction's longest list: its conditions, or the operations of one branch."""
    size: int
    """Bytes on the wire."""
    deadline: float = field(default_factory=current_deadline)
    """Time after which the transaction must not be sent."""
    result: "asyncio.Future[TxnResult]" = field(default_factory=lambda: asyncio.get_running_loop().create_future())


class GroupCommit:
    """Sends a transaction at once if none is in flight, and otherwise in a later batch."""

    def __init__(self, send: Send, limits: Limits) -> None:
        self._send = send
        self._limits = limits
        self._pending: list[_PendingTxn] = []
        self._wake = Wakeup()
        self._closed = False

    async def commit(self, txn: Txn) -> TxnResult:
        """Execute one transaction. It does not fail because etcd rejects another in its batch.

        Raises:
            Unavailable: No endpoint responded. The transaction may have been executed.
            DeadlineExceeded: The caller's deadline has passed, so the transaction was not sent.
            TransactionTooLarge: The transaction exceeds the limits, and was not sent.
            KvstoreError: etcd rejected the transaction.
        """
        if self._closed:
            raise _closed_error()
        request = txn.request()
        self._limits.check(request)
        mine = _PendingTxn(request, _touched_keys(txn), count_operations(request), request.ByteSize())
        self._pending.append(mine)
        self._wake.set()
        return await mine.result

    async def run(self) -> None:
        """Send one batch at a time until cancelled, and then fail all pending transactions."""
        group: list[_PendingTxn] = []
        try:
            while True:
                await self._wake.wait()
                while self._pending:
                    group, self._pending = _split_batch(self._pending, self._limits.group)
                    await self._commit_group(group)
        finally:
            self._closed = True
            _fail_group(group + self._pending, _closed_error())

    async def _commit_group(self, group: list[_PendingTxn]) -> None:
        try:
            with use_deadline(min(pending.deadline for pending in group)):
                results = await (self._send_one(group[0]) if len(group) == 1 else self._send_nested(group))
        except DeadlineExceeded as error:  # nothing was sent
            now = asyncio.get_running_loop().time()
            _fail_group([pending for pending in group if pending.deadline <= now], error)
            in_time = [pending for pending in group if pending.deadline > now]
            if in_time:
                await self._commit_group(in_time)
        except (KvstoreError, OutOfSpace) as error:
            if len(group) == 1:
                _fail_group(group, error)
            else:  # one transaction made etcd reject the batch, so send each alone
                for pending in group:
                    await self._commit_group([pending])
        except Failure as error:
            _fail_group(group, error)
        else:
            for pending, result in zip(group, results, strict=True):
                if not pending.result.done():
                    pending.result.set_result(result)

    async def _send_one(self, pending: _PendingTxn) -> list[TxnResult]:
        response = await self._send(pending.request)
        return [TxnResult.read(response, response.header.revision)]

    async def _send_nested(self, group: list[_PendingTxn]) -> list[TxnResult]:
        outer = message("TxnRequest")()
        for pending in group:
            outer.success.add().request_txn.CopyFrom(pending.request)
        response = await self._send(outer)
        return [TxnResult.read(part.response_txn, response.header.revision) for part in response.responses]


def _split_batch(pending: list[_PendingTxn], limits: Limits) -> tuple[list[_PendingTxn], list[_PendingTxn]]:
    """Return the next batch and the remaining transactions.

    A batch of several transactions stays within the limits. A transaction never overtakes an
    earlier one with which it conflicts.
    """
    first = pending[0]
    if first.keys is None:
        return [first], pending[1:]
    group, rest = [first], list[_PendingTxn]()
    seen, longest, size = first.keys, first.depth, first.size
    for at, later in enumerate(pending[1:], 1):
        deepest, total = max(longest, later.depth), size + later.size
        if later.keys is None or len(group) + 1 + deepest > limits.operations or total > limits.size_bytes:
            return group, rest + pending[at:]
        if seen.conflict(later.keys):
            rest.append(later)
        else:
            group.append(later)
            longest, size = deepest, total
        seen |= later.keys
    return group, rest


def _closed_error() -> Unavailable:
    return Unavailable("etcd", "the connection is closed")


def _fail_group(group: list[_PendingTxn], error: Failure) -> None:
    for pending in group:
        if not pending.result.done():
            pending.result.set_exception(error)


def _touched_keys(txn: Txn) -> _Keys | None:
    """Return the keys that a transaction touches; None if it touches a range."""
    of_kind: dict[KeyAccess, set[str]] = {KeyAccess.READ: set(), KeyAccess.WRITE: set(), KeyAccess.DELETE: set()}
    parts: tuple[Compare | Op, ...] = (*txn.compares, *txn.success, *txn.failure)
    for each in parts:
        if each.touch is KeyAccess.RANGE:
            return None
        of_kind[each.touch].add(each.key)
    return _Keys(*map(frozenset, of_kind.values()))
