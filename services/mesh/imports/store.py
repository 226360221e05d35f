"""Stores the records imported from one remote cluster, and its status, in the local etcd.

A write succeeds only if this replica is the leader, and the cluster's connection settings and
status key (its *standing*) are unchanged. If a write gets no response, the next write also rewrites
the status key. The unanswered write then fails if it arrives late, so it cannot undo newer changes.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote, Standing
from cilia.contracts.mesh_service import PeerCredentials
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Compare, Etcd, Limits, Op, OutOfSpace, Txn, delete, get, get_prefix, put, unchanged
from cilia.store.replica.vault import Vault
from services.mesh.imports.admission import Rows
from services.mesh.imports.quota import COUNTED_KINDS
from services.mesh.imports.rows import KINDS, Kind
from services.mesh.removal import imported_prefixes, remove_remote

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.05
MAX_BACKOFF_SECONDS: Final = 1.0
OPERATION_BYTES: Final = 256
"""Overhead of one operation in addition to its row: the local key prefix and protobuf framing."""
RESERVED_BYTES: Final = 4096
"""Bytes of a transaction that are reserved for its conditions and the status record."""
_SINGLE_RECORDS: Final = tuple(each for each in Kind if each not in COUNTED_KINDS)
_ORDER: Final = (Kind.IDENTITIES, Kind.NODES, *_SINGLE_RECORDS, Kind.ENDPOINTS, Kind.BACKENDS)


def sort_by_dependency(rows: Rows) -> list[tuple[str, bytes | None]]:
    """Order changes so that no row refers to a missing row.

    Dependencies are written first, and deleted last.
    """
    of_kind: dict[tuple[Kind, bool], list[tuple[str, bytes | None]]] = {}
    for key, value in rows.items():
        of_kind.setdefault((KINDS[key.partition("/")[0]], value is None), []).append((key, value))
    order = [*((kind, False) for kind in _ORDER), *((kind, True) for kind in reversed(_ORDER))]
    return [change for each in order for change in of_kind.get(each, ())]


def transaction_capacity(limits: Limits) -> Limits:
    """Return the capacity of one transaction that is available for rows."""
    return Limits(limits.operations - 1, limits.size_bytes - RESERVED_BYTES)


class Store:
    """Reads and writes one remote cluster's rows and status.

    Args:
        conditions: The etcd conditions that this replica leads and the connection is unchanged.
    """

    def __init__(
        self, etcd: Etcd, keys: Keys, name: str, conditions: Sequence[Compare], vault: Vault | None = None
    ) -> None:
        self._vault = vault
        self._etcd = etcd
        self._keys = keys
        self._name = name
        self._conditions = conditions
        self._prefixes = {
            kind.value: f"{each}{name}/" for kind, each in zip(Kind, imported_prefixes(keys), strict=True)
        }
        self._status_key = keys.standings + name
        self._fence = 0
        self._state = Standing()
        self.capacity = transaction_capacity(etcd.limits)

    async def open(self) -> tuple[Standing, bytes | None]:
        """Return the stored status and credentials, after this process's pending writes finish.

        Raises:
            Unavailable: etcd does not respond.
        """
        secret = self._keys.secrets + self._name
        barrier = get_prefix(self._prefixes[Kind.NODES], limit=1)  # waits for all earlier transactions
        found = await self._etcd.txn(Txn((), (get(self._status_key), get(secret), barrier)))
        for record in found.records:
            if record.key == self._status_key:
                self._fence = record.mod_revision
                try:
                    self._state = msgspec.json.decode(record.value, type=Standing)
                except ValueError as error:
                    log.warning("failed to decode %s, will overwrite it: %s", record.key, error)
        return self._state, found.value(secret)

    def decrypt(self, secret: bytes) -> bytes:
        """Decrypt the credentials that :meth:`open` returned, or raise Locked."""
        return self._vault.open(self._keys.secrets + self._name, secret) if self._vault else secret

    async def write_credentials(self, credentials: PeerCredentials, remote: Remote) -> None:
        """Replace the credentials, unless the connection has changed. The importer then restarts.

        Raises:
            Unavailable, KvstoreError: etcd does not respond or refuses, or the vault lacks its key.
        """
        key, plain = self._keys.secrets + self._name, msgspec.json.encode(credentials)
        value = await self._vault.protect(key, plain) if self._vault else plain
        writes = (put(key, value), put(self._keys.remotes + self._name, msgspec.json.encode(remote)))
        await self._etcd.txn(Txn(self._conditions, writes))

    async def read(self, kinds: Iterable[Kind]) -> dict[str, bytes]:
        """Return the stored rows of some kinds.

        Raises:
            Unavailable: etcd does not respond.
        """
        rows: dict[str, bytes] = {}
        for kind in kinds:
            async for records, _ in self._etcd.pages(self._prefixes[kind]):
                rows.update((f"{kind}/{each.key.removeprefix(self._prefixes[kind])}", each.value) for each in records)
        return rows

    async def write(self, rows: Rows) -> None:
        """Store changes in dependency order, in one transaction if they fit. Retry until stored."""
        for operations in self._split_transactions(sort_by_dependency(rows)):
            await self._commit(operations)

    async def write_status(self, standing: Standing) -> None:
        """Store the cluster's status, if it has changed."""
        if standing != self._state:
            self._state = standing
            await self._commit((), with_standing=True)

    async def remove(self) -> None:
        """Try to remove the connection and all its stored data."""
        try:
            await self._etcd.txn(Txn(self._conditions, remove_remote(self._keys, self._name)))
        except Unavailable as error:
            log.warning("failed to remove cluster %s, will retry: %s", self._name, error)

    def _split_transactions(self, changes: Iterable[tuple[str, bytes | None]]) -> Iterator[list[Op]]:
        operations, size = list[Op](), 0
        for key, value in changes:
            cost = OPERATION_BYTES + len(key) + len(value or b"")
            if operations and (len(operations) == self.capacity.operations or size + cost > self.capacity.size_bytes):
                yield operations
                operations, size = [], 0
            kind, _, name = key.partition("/")
            stored = self._prefixes[kind] + name
            operations.append(delete(stored) if value is None else put(stored, value))
            size += cost
        if operations:
            yield operations

    async def _commit(self, operations: Sequence[Op], *, with_standing: bool = False) -> None:
        """Commit operations. A replica that has lost leadership retries until it is cancelled."""
        key, backoff = self._status_key, Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            fence = self._fence
            status = [put(key, msgspec.json.encode(self._state))] if with_standing else []
            try:
                txn = Txn((*self._conditions, unchanged(key, fence)), (*operations, *status), (get(key),))
                outcome = await self._etcd.txn(txn)
            except Unavailable as error:
                if not backoff.failures:
                    log.warning("failed to store the data imported from cluster %s, will retry: %s", self._name, error)
                with_standing |= not isinstance(error, OutOfSpace)
            else:
                if outcome.succeeded:
                    self._fence = outcome.revision if with_standing else self._fence
                    return
                self._fence = outcome.records[0].mod_revision if outcome.records else 0
                if self._fence != fence:
                    continue
            await backoff.sleep()
