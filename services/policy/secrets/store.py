"""Keeps secrets in etcd, under a prefix that only the policy component may read.

Each change also writes a version key. A replica reads that key before it uses its cache, so it
needs no watch and never serves a stale value.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.secrets import Secret
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.pki.sealing import CannotDecrypt
from cilia.store.kvstore import Etcd, Record
from cilia.store.kvstore.errors import KvstoreError, NotAuthorised
from cilia.store.kvstore.operations import Txn, delete, put, unchanged
from cilia.store.replica.resources import Resources
from cilia.store.replica.vault import Vault

log = logging.getLogger(__name__)

GATEWAY_COPY: Final = "gateway:"
"""Prefix of the name under which a Kubernetes Secret is stored for gateways."""


class StoredSecret(msgspec.Struct, frozen=True, omit_defaults=True):
    """A secret as etcd has it, in JSON."""

    secret: Secret
    expires_seconds: int | None = None
    author: str = ""
    source_version: str = ""
    locked: str = ""
    """Why the secret cannot be decrypted, and so has no items. This field is never stored."""
    problem: str = ""
    """Why a copy for gateways lacks the items of its ``source_version``."""


class Snapshot(NamedTuple):
    """All secrets by name. An unreadable secret has a revision but no row."""

    version: int
    revisions: Mapping[str, int]
    rows: Mapping[str, StoredSecret]

    def select(self, *, copies: bool) -> dict[str, StoredSecret]:
        """Return either the copies for gateways or the other secrets, by ``namespace/name``."""
        rows = self.rows.items()
        return {name.removeprefix(GATEWAY_COPY): row for name, row in rows if name.startswith(GATEWAY_COPY) == copies}

    @property
    def announced_version(self) -> int:
        """The version for nodes. It also changes when a key arrives that decrypts more secrets."""
        return self.version ^ (sum(bool(row.locked) for row in self.rows.values()) << 40)


def make_vault(resources: Resources) -> Vault:
    """Return the vault for the policy component's secrets."""
    keys = Keys(resources.config.cluster)
    return Vault(resources, keys.policy_secrets, version_key=keys.secrets_version, public=_public_fields)


def _public_fields(plain: bytes) -> Mapping[str, object]:
    """Return the row that a replica without the key sees.

    Without items, the secret's rules allow nothing, whereas a missing secret may have an inline
    substitute. Without a source version, a Kubernetes Secret is imported again.
    """
    row = msgspec.json.decode(plain, type=StoredSecret)
    return {"secret": Secret(row.secret.name, {}), "author": row.author}


class SecretStore:
    """Reads and writes secrets. Its methods raise Unavailable if etcd fails or refuses."""

    def __init__(self, etcd: Etcd, keys: Keys, vault: Vault | None = None) -> None:
        self._etcd, self._keys, self._vault = etcd, keys, vault
        self._tried_keys: tuple[str, ...] = ()
        self._cached = Snapshot(0, {}, {})
        self._loading = asyncio.Lock()

    async def read(self) -> Snapshot:
        """Return the current secrets."""
        with _translating_errors():
            record = await self._etcd.get(self._keys.secrets_version)
            if record is None:
                return Snapshot(0, {}, {})
            async with self._loading:  # after a change, many nodes ask at once
                is_locked = any(row.locked for row in self._cached.rows.values())
                keys = tuple(self._vault.keys()) if self._vault and is_locked else ()
                if record.mod_revision != self._cached.version or keys != self._tried_keys:
                    self._cached, self._tried_keys = await self._load(record.mod_revision), keys
                return self._cached

    async def write(self, name: str, row: StoredSecret | None, based_on: Snapshot) -> int:
        """Store a secret, or delete it for None. Return the new version.

        Raises:
            Refused: The secret has changed since ``based_on``.
        """
        key = self._keys.policy_secrets + name
        condition = unchanged(key, based_on.revisions.get(name, 0))
        with _translating_errors():
            change = delete(key) if row is None else put(key, await self._encode(key, row))
            result = await self._etcd.txn(Txn((condition,), (change, put(self._keys.secrets_version, b""))))
        if not result.succeeded:
            raise Refused(Problem(ProblemCode.CONFLICT, f"secret {name} was changed by another request; try again"))
        return result.revision

    async def _load(self, version: int) -> Snapshot:
        prefix, old = self._keys.policy_secrets, self._cached
        records, revision = await self._etcd.range(prefix, keys_only=True)
        revisions = {each.key.removeprefix(prefix): each.mod_revision for each in records}
        rows = {
            name: row for name, row in old.rows.items() if revisions.get(name) == old.revisions[name] and not row.locked
        }
        for name in revisions.keys() - rows.keys():
            if (record := await self._etcd.get(prefix + name, revision=revision)) and (row := self._decode(record)):
                rows[name] = row
        return Snapshot(version, revisions, rows)

    async def _encode(self, key: str, row: StoredSecret) -> bytes:
        plain = msgspec.json.encode(row)
        return await self._vault.protect(key, plain) if self._vault else plain

    def _decode(self, record: Record) -> StoredSecret | None:
        try:
            value, locked = self._vault.open(record.key, record.value) if self._vault else record.value, ""
        except CannotDecrypt as error:
            value, locked = record.value, str(error)
        try:
            return msgspec.structs.replace(msgspec.json.decode(value, type=StoredSecret), locked=locked)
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
