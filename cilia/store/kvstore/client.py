"""The etcd v3 client: reads, transactions, leases, watches.

It is a thin, typed layer over etcd's semantics. It adds only pagination at a fixed revision,
batching of transactions, watch resumption (:mod:`cilia.store.kvstore.watch`) and timeouts.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, Final

from cilia.contracts.ids import REVISIONS
from cilia.contracts.replicas import KvstoreMember
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.channel import Channel, RemoteEtcd
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.errors import TOO_LARGE, Compacted, KvstoreRefused, LeaseNotFound, NotAuthorised, OutOfSpace
from cilia.store.kvstore.group_commit import GroupCommit
from cilia.store.kvstore.history import Restored
from cilia.store.kvstore.limits import Limits
from cilia.store.kvstore.listing import RangeWindow
from cilia.store.kvstore.members import query_members
from cilia.store.kvstore.operations import Op, Record, Txn, TxnResult, absent, delete, delete_prefix, prefix_end, put
from cilia.store.kvstore.schema import message
from cilia.store.kvstore.watch import Batch, watch, watch_once

log = logging.getLogger(__name__)

MAX_PAGE: Final = 20_000
"""Maximum number of records in one page."""
DEFAULT_PAGE: Final = 4000
"""Default page size. This many records take about 10 ms to decode."""
LARGE_READ_RETRIES: Final = 2
PAGE_SHRINK_FACTOR: Final = 12


class Etcd:
    """A connection to etcd; made by :func:`connect_kvstore`."""

    def __init__(self, channel: Channel, group: GroupCommit, limits: Limits) -> None:
        self._channel = channel
        self._group = group
        self.limits = limits
        self.history = 0
        """Number of etcd's history (:mod:`cilia.store.kvstore.history`)."""
        self.is_relaxed: Callable[[], bool] = lambda: False
        """Returns True while idle watches need only rare probes
        (:mod:`cilia.runtime.concurrency.lease_timing`)."""
        self._first_write: Txn | None = None

    @property
    def _base(self) -> int:
        return self.history * REVISIONS

    @property
    def seen_cluster_id(self) -> int:
        """etcd's cluster ID; 0 before the first response in this history."""
        return self._channel.cluster_id

    def begin_history(self, history: int) -> None:
        """Start a new history after a restore. All revisions from now on include its number."""
        self.history = history
        self._channel.begin_history()

    async def get(self, key: str, *, revision: int = 0) -> Record | None:
        """Read one key, as of a ``revision`` of this history (0: now).

        Raises:
            Compacted: The revision is no longer kept.
        """
        request = message("RangeRequest")(key=key.encode(), revision=revision and revision - self._base)
        response = await self._range(request)
        return Record.read(response.kvs[0], self._base) if response.kvs else None

    async def range(
        self, prefix: str, *, revision: int = 0, page: int = DEFAULT_PAGE, keys_only: bool = False
    ) -> tuple[list[Record], int]:
        """Return all records under ``prefix`` at ``revision`` (0: latest), and that revision.

        Args:
            keys_only: Return the records with empty values.

        Raises:
            Compacted: The revision is no longer kept.
        """
        records: list[Record] = []
        async for more, at in self.pages(prefix, revision=revision, page=page, keys_only=keys_only):
            records += more
            revision = at
        return records, revision

    async def pages(
        self, prefix: str, *, revision: int = 0, page: int = DEFAULT_PAGE, keys_only: bool = False, retries: int = 0
    ) -> AsyncGenerator[tuple[list[Record], int], None]:
        """Yield the records under ``prefix`` in pages, each with the revision that was read.

        There is at least one page. The page size is reduced if a response is too large.

        Args:
            retries: Further attempts for each page, each with three times the previous timeout.
                etcd counts all keys for the first page, which can take seconds.
        """
        window, base = RangeWindow(prefix.encode(), prefix_end(prefix)), self._base
        if 0 < revision <= base:
            raise Compacted(revision, base + 1)
        revision = revision and revision - base
        while True:
            request = message("RangeRequest")(
                key=window.start, range_end=window.end, limit=page, revision=revision, keys_only=keys_only
            )
            try:
                response = await self._range_with_retries(request, retries)
            except KvstoreRefused as error:
                if error.status != TOO_LARGE or page <= 1:
                    raise
                page = max(1, page // PAGE_SHRINK_FACTOR)
                continue
            revision = revision or response.header.revision
            yield [Record.read(kv, base) for kv in response.kvs], revision + base
            if not window.advance(response, page):
                return

    async def children(self, prefix: str, known: Collection[str] = ()) -> list[str]:
        """Return the distinct names between ``prefix`` and the next slash, except known ones.

        It costs a request for each name. Only the gaps between the known names are read, so etcd
        does not count their keys.
        """
        found: list[str] = []
        skipped = sorted(f"{prefix}{name}/" for name in known)
        starts, ends = [prefix.encode(), *map(prefix_end, skipped)], [*map(str.encode, skipped), prefix_end(prefix)]
        for start, end in zip(starts, ends, strict=True):
            request = message("RangeRequest")(key=start, range_end=end, limit=1, keys_only=True)
            while request.key < end and (response := await self._range(request)).kvs:
                found.append(response.kvs[0].key.decode().removeprefix(prefix).partition("/")[0])
                request.key = prefix_end(f"{prefix}{found[-1]}/")
        return [name for name in found if name not in known]

    async def txn(self, txn: Txn) -> TxnResult:
        """Execute a transaction, possibly in a batch (:mod:`cilia.store.kvstore.group_commit`).

        Raises:
            Unavailable: No endpoint responded. The transaction may have been executed.
            TransactionTooLarge: The transaction exceeds etcd's limits, and was not executed.
            LeaseNotFound: The transaction writes a key with an expired lease.
        """
        await self._try_first_write()
        base = self._base
        return (
            (await self._group.commit(txn.without_offset(base))).with_offset(base)
            if base
            else await self._group.commit(txn)
        )

    async def put_first(self, key: str, value: bytes) -> None:
        """Create a key before this client writes any other.

        If etcd is full, this returns at once, and each later transaction tries again.
        """
        self._first_write = Txn((absent(key),), (put(key, value),))
        await self._try_first_write()

    async def _try_first_write(self) -> None:
        if self._first_write is not None:
            with suppress(OutOfSpace):
                await self._group.commit(self._first_write)
                self._first_write = None

    async def put(self, key: str, value: bytes, lease: int = 0) -> int:
        """Write a key; returns the revision."""
        return (await self.txn(Txn((), (put(key, value, lease),)))).revision

    async def put_many(self, records: Iterable[tuple[str, bytes]], lease: int = 0) -> int:
        """Write distinct keys in batched transactions. Return the last revision."""
        revision, part, size, limits = 0, list[Op](), 0, self.limits.group
        for key, value in records:
            if part and (len(part) == limits.operations or size + len(value) > limits.size_bytes):
                revision = (await self.txn(Txn((), part))).revision
                part, size = [], 0
            part.append(put(key, value, lease))
            size += len(key) + len(value)
        return (await self.txn(Txn((), part))).revision if part else revision

    async def delete(self, key: str) -> int:
        """Remove a key if it exists; returns the revision."""
        return (await self.txn(Txn((), (delete(key),)))).revision

    async def delete_many(self, keys: Sequence[str]) -> None:
        """Delete keys in batched transactions."""
        batch_size = self.limits.group.operations
        for first in range(0, len(keys), batch_size):
            await self.txn(Txn((), [delete(key) for key in keys[first : first + batch_size]]))

    async def delete_prefix(self, prefix: str) -> int:
        """Delete all keys under ``prefix``. Return the revision."""
        return (await self.txn(Txn((), (delete_prefix(prefix),)))).revision

    async def watch(self, prefix: str, start: int) -> AsyncGenerator[Batch, None]:
        """Yield the changes under ``prefix`` from revision ``start`` on, resuming after failures.

        See :func:`cilia.store.kvstore.watch.watch`.
        """
        base = self._base
        if start <= base and base:
            raise Compacted(start, base + 1)
        async with aclosing(watch(self._channel, prefix, start, self.is_relaxed, base)) as batches:
            async for batch in batches:
                yield batch

    def watch_once(self, prefix: str, start: int, patience: int = 1) -> AsyncGenerator[Batch, None]:
        """Yield the changes under ``prefix`` until the stream breaks.

        This is for a remote cluster's etcd, whose history number is unknown, so revisions are
        etcd's own. See :func:`cilia.store.kvstore.watch.watch_once`.
        """
        return watch_once(self._channel, prefix, start, patience)

    async def grant(self, ttl_seconds: int) -> int:
        """Create a lease, and return its ID."""
        reply = await self._call(
            "Lease/LeaseGrant", message("LeaseGrantRequest")(TTL=ttl_seconds), "LeaseGrantResponse"
        )
        return int(reply.ID)

    async def keep_alive(self, lease: int) -> int:
        """Renew a lease once, and return its new TTL in seconds.

        Raises:
            LeaseNotFound: The lease has expired.
        """
        request = message("LeaseKeepAliveRequest")(ID=lease)
        seconds = await self._channel.exchange("Lease/LeaseKeepAlive", request, "LeaseKeepAliveResponse")
        if seconds.TTL <= 0:
            raise LeaseNotFound(lease)
        return int(seconds.TTL)

    async def revoke(self, lease: int) -> None:
        """Revoke a lease, which deletes its keys. A lease that no longer exists is ignored."""
        try:
            await self._call("Lease/LeaseRevoke", message("LeaseRevokeRequest")(ID=lease), "LeaseRevokeResponse")
        except LeaseNotFound:
            return

    async def time_to_live(self, lease: int) -> int:
        """Return a lease's remaining TTL in seconds; -1 if it has expired."""
        request = message("LeaseTimeToLiveRequest")(ID=lease)
        reply = await self._call("Lease/LeaseTimeToLive", request, "LeaseTimeToLiveResponse")
        return int(reply.TTL)

    async def compact(self, revision: int) -> None:
        """Discard the history of all keys before ``revision``, unless it is already discarded.

        Raises:
            NotAuthorised: This version of etcd lets only root compact.
        """
        request = message("CompactionRequest")(revision=revision - self._base, physical=True)
        try:
            await self._call("KV/Compact", request, "CompactionResponse")
        except Compacted:
            return

    async def status(self) -> tuple[str, int]:
        """Return the version of the server that answers, and the cluster's id.

        Raises:
            NotAuthorised: This version of etcd reports its status only to root.
        """
        reply = await self._call("Maintenance/Status", message("StatusRequest")(), "StatusResponse")
        return str(reply.version), int(reply.header.cluster_id)

    async def members(self, config: EtcdConfig) -> tuple[KvstoreMember, ...]:
        """Return the status of each configured etcd member."""
        return await query_members(self._channel, config)

    async def _range_with_retries(self, request: Any, retries: int) -> Any:
        for attempt in range(retries):
            try:
                return await self._range(request, 3**attempt)
            except Restored:
                raise
            except Unavailable as error:
                log.info("failed to read a page of keys from etcd, will retry with a longer timeout: %s", error)
        return await self._range(request, 3**retries)

    async def _range(self, request: Any, patience: int = 1) -> Any:
        try:
            return await self._channel.call("KV/Range", request, "RangeResponse", idempotent=True, patience=patience)
        except Compacted as error:
            raise Compacted(request.revision, error.oldest) from error

    async def _call(self, method: str, request: Any, reply: str) -> Any:
        return await self._channel.call(method, request, reply, idempotent=True)


@asynccontextmanager
async def connect_kvstore(
    config: EtcdConfig, *, timeout_seconds: float = 0.0, stranger: RemoteEtcd | None = None
) -> AsyncIterator[Etcd]:
    """Connect to etcd, and check that it responds.

    Args:
        timeout_seconds: How long to retry if etcd does not respond, because it may be starting.
        stranger: Credentials and size limit, if this is the etcd of a remote cluster.

    Raises:
        Unavailable: No endpoint responded in time.
        NotAuthorised: The user, password or certificate is wrong.
    """
    channel = Channel(config, stranger)

    async def send(request: Any) -> Any:
        return await channel.call("KV/Txn", request, "TxnResponse", idempotent=False)

    limits = Limits.of(config)
    group = GroupCommit(send, limits)
    try:
        etcd = Etcd(channel, group, limits)
        await _wait_for_etcd(channel, etcd, timeout_seconds)
        sender = asyncio.create_task(group.run(), name="kvstore group commit")
        try:
            yield etcd
        finally:
            sender.cancel()
            with suppress(asyncio.CancelledError):
                await sender
    finally:
        await channel.close()


async def _wait_for_etcd(channel: Channel, etcd: Etcd, timeout_seconds: float) -> None:
    """Authenticate, and wait until etcd responds.

    Some versions of etcd report their status only to root. Their refusal still shows that etcd
    runs and has a leader.
    """
    backoff, clock = Backoff(0.1, 1.0), asyncio.get_running_loop().time
    until = clock() + timeout_seconds
    while True:
        try:
            await channel.authenticate()
            await etcd.status()
            return
        except NotAuthorised as error:
            if error.lacks_permission:
                return
            raise
        except Unavailable as error:
            if clock() >= until:
                raise
            log.warning("waiting for etcd: %s", error)
        await backoff.sleep()
