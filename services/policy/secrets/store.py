"""Keeps secrets in etcd, under a prefix that only the policy component may read.

Each change also writes a version key. A replica reads that key before it uses its cache, so it
needs no watch and never serves a stale value.

The prefix is not accessed until the first secret is stored. An upgraded cluster may still have
older etcd roles, which deny access to it.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.secrets import Secret
from cilia.errors import Refused, Unavailable
from cilia.kvstore import Etcd, Record
from cilia.kvstore.errors import KvstoreError, NotAuthorised
from cilia.kvstore.operations import Txn, delete, put, unchanged

log = logging.getLogger(__name__)


class StoredSecret(msgspec.Struct, frozen=True):
    """A secret as etcd has it, in JSON."""

    secret: Secret
    expires_seconds: int | None = None
    author: str = ""
    source_version: str = ""


class Snapshot(NamedTuple):
    """All secrets by name. An unreadable secret has a revision but no row."""

    version: int
    revisions: Mapping[str, int]
    rows: Mapping[str, StoredSecret]


class SecretStore:
    """Reads and writes secrets. Its methods raise Unavailable if etcd fails or refuses."""

    def __init__(self, etcd: Etcd, keys: Keys) -> None:
        self._etcd, self._keys = etcd, keys
        self._cached = Snapshot(0, {}, {})
        self._loading = asyncio.Lock()

    async def read(self) -> Snapshot:
        """Return the current secrets."""
        with _translating_errors():
            record = await self._etcd.get(self._keys.secrets_version)
            if record is None:
                return Snapshot(0, {}, {})
            async with self._loading:  # after a change, many nodes ask at once
                if record.mod_revision != self._cached.version:
                    self._cached = await self._load(record.mod_revision)
                return self._cached

    async def write(self, name: str, row: StoredSecret | None, based_on: Snapshot) -> int:
        """Store a secret, or delete it for None. Return the new version.

        Raises:
            Refused: The secret has changed since ``based_on``.
        """
        key = self._keys.policy_secrets + name
        change = delete(key) if row is None else put(key, msgspec.json.encode(row))
        condition = unchanged(key, based_on.revisions.get(name, 0))
        with _translating_errors():
            result = await self._etcd.txn(Txn((condition,), (change, put(self._keys.secrets_version, b""))))
        if not result.succeeded:
            raise Refused(Problem(ProblemCode.CONFLICT, f"secret {name} was changed by another request; try again"))
        return result.revision

    async def _load(self, version: int) -> Snapshot:
        prefix, old = self._keys.policy_secrets, self._cached
        records, revision = await self._etcd.range(prefix, keys_only=True)
        revisions = {each.key.removeprefix(prefix): each.mod_revision for each in records}
        rows = {name: row for name, row in old.rows.items() if revisions.get(name) == old.revisions[name]}
        for name in revisions.keys() - rows.keys():
            if (record := await self._etcd.get(prefix + name, revision=revision)) and (row := _decode(record)):
                rows[name] = row
        return Snapshot(version, revisions, rows)


def _decode(record: Record) -> StoredSecret | None:
    try:
        return msgspec.json.decode(record.value, type=StoredSecret)
    except (msgspec.DecodeError, UnicodeDecodeError):
        log.error("failed to decode %s, so the secret counts as missing; apply it again", record.key)
        return None


@contextmanager
def _translating_errors() -> Iterator[None]:
    try:
        yield
    except KvstoreError as error:
        remedy = "; run 'cilia pki authorize' to update etcd's roles" if isinstance(error, NotAuthorised) else ""
        raise Unavailable("the secret store", f"{error}{remedy}") from error
