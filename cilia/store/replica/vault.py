"""Keeps a component's secrets encrypted in etcd (:mod:`cilia.runtime.pki.sealing`).

A replica that has not received the key yet cannot serve an encrypted secret. A key is therefore
first used once all replicas have it. The leader then also encrypts the values that are stored in
clear text, for example by a restored backup.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.replicas import PROCESS_CERTIFICATE
from cilia.contracts.secrets import POLICY_SECRET_ENCRYPTION, SecretsEncryption, SetSecretsEncryption
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.errors import BadInput, Refused, Unavailable
from cilia.runtime.net.tls import TlsFiles, own_certificate
from cilia.runtime.pki.sealing import SECRETS_KEY, CannotDecrypt, read_keys, seal, sealing_key_id, unseal
from cilia.store.kvstore import Txn, put, unchanged
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.replica.resources import Resources

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 10.0
PROBE_COUNT: Final = 64
"""Requests that look for a replica without the key. The call is served in the replicas' queue
group, where NATS picks one at random. One of five is missed less than once in 10^6.
"""
PROBE_SECONDS: Final = 1.0


class Vault:
    """Encrypts and decrypts the values under one etcd prefix.

    Args:
        version_key: A key to write with each change. The prefix is not read until that key exists.
        public: Returns the fields of a value that stay readable. It may raise ValueError.
    """

    def __init__(
        self,
        resources: Resources,
        prefix: str,
        *,
        version_key: str = "",
        public: Callable[[bytes], Mapping[str, object]] = lambda _: {},
    ) -> None:
        self._resources, self._etcd, config = resources, resources.etcd, resources.config
        self._prefix, self._version_key, self._public = prefix, version_key, public
        self._switch = Keys(config.cluster).clear_secrets(resources.service)
        credentials = config.etcd.credentials or config.nats.credentials
        files = TlsFiles.of(credentials) if credentials else None
        self._file = (files.key or files.authorities).with_name(SECRETS_KEY) if files else None
        self._keys: dict[str, bytes] = {}
        self._file_problem = ""
        self._seen: dict[tuple[str, int], str] = {}
        """The key ID of each stored value, by etcd key and revision."""
        self._warning = ""

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {**PROCESS_CERTIFICATE.handled_by(self._describe), **POLICY_SECRET_ENCRYPTION.handled_by(self._set)}

    def warnings(self) -> tuple[str, ...]:
        """Return the warnings for ``cilia status``."""
        return tuple(filter(None, (self._file_problem, self._warning)))

    def keys(self) -> Mapping[str, bytes]:
        """Read the key file. The known keys stay in use while it is missing or damaged."""
        try:
            self._keys, self._file_problem = (read_keys(self._file) if self._file else {}) or self._keys, ""
        except BadInput as error:
            self._file_problem = str(error)
        return self._keys

    def open(self, name: str, value: bytes) -> bytes:
        """Decrypt the value of an etcd key, or raise Locked."""
        return unseal(self.keys(), name, value)

    async def protect(self, name: str, plain: bytes) -> bytes:
        """Return the value to store under an etcd key.

        Raises:
            Unavailable: etcd does not respond, or the cluster has a key that this replica lacks.
        """
        if self._file is None or await self._etcd.get(self._switch):
            return plain
        keys, used = self.keys(), set((await self._scan_key_ids()).values()) - {""}
        if not keys and (used or self._file_problem):
            raise Unavailable("the key for secrets", self._file_problem or f"{self._file} is missing")
        if used:
            keys = {each: key for each, key in keys.items() if each in used} or keys  # the leader introduces new keys
        elif not keys or await self._is_key_shared(next(iter(keys))) is False:
            return plain
        return seal(keys, name, plain, self._public(plain))

    async def run(self) -> None:
        """Convert stored values until cancelled. The leader runs this; without TLS it is idle."""
        if self._file is None:
            await asyncio.Event().wait()
        try:
            while True:
                try:
                    self._warning = (await self._convert_values()).warning
                except KvstoreError as error:
                    self._warning = f"failed to check that the stored secrets are encrypted: {error}"
                await wait_for_tick(CHECK_SECONDS)
        finally:
            self._warning = ""

    async def _describe(self, _: Empty) -> OwnCertificate:
        return replace(own_certificate(self._resources.config.nats.credentials), secret_keys=tuple(self.keys()))

    async def _set(self, request: SetSecretsEncryption) -> SecretsEncryption:
        await (self._etcd.delete(self._switch) if request.is_enabled else self._etcd.put(self._switch, b""))
        log.warning("an admin switched the encryption of stored secrets %s", "on" if request.is_enabled else "off")
        result = await self._convert_values()
        if self._file and self._resources.election.leading:
            self._warning = result.warning
        return result

    async def _convert_values(self) -> SecretsEncryption:
        """Bring all values to the newest key, or to clear text if an admin has ordered that."""
        keys, stored = self.keys(), await self._scan_key_ids()
        if not stored:
            return SecretsEncryption()
        switch = await self._etcd.get(self._switch)
        wanted = "" if switch else next(iter(keys), "")
        due = [name for name, key in stored.items() if key != wanted and key in ("", *keys)]
        reason = "they are damaged, or have just been written"
        if switch:
            reason = "of 'cilia secret decrypt'; 'cilia secret encrypt' undoes that"
        elif not keys:
            reason = f"{self._file} is missing; 'cilia pki init' creates it" if self._file else "the cluster has no TLS"
        elif due and not await self._is_key_shared(wanted):
            due, reason = [], f"a replica lacks {SECRETS_KEY} or does not respond"
        for name in due:
            await self._rewrite_value(name, keys, switch.mod_revision if switch else 0)
        used = list((await self._scan_key_ids() if due else stored).values())
        clear = used.count("")
        warning = f"{clear} of {len(used)} stored secrets are not encrypted, because {reason}" if clear else ""
        return SecretsEncryption(len(used) - clear, clear, warning)

    async def _rewrite_value(self, name: str, keys: Mapping[str, bytes], switched_off_at: int) -> None:
        if (record := await self._etcd.get(name)) is None:
            return
        try:
            plain = unseal(keys, name, record.value)
            value = plain if switched_off_at else seal(keys, name, plain, self._public(plain))
        except (CannotDecrypt, ValueError):  # the component reports a damaged value when it reads it
            return
        writes = [put(name, value), *([put(self._version_key, b"")] if self._version_key else [])]
        await self._etcd.txn(
            Txn((unchanged(name, record.mod_revision), unchanged(self._switch, switched_off_at)), writes)
        )

    async def _scan_key_ids(self) -> dict[str, str]:
        """Return the key ID of each stored value. Only changed values are read."""
        if self._version_key and not await self._etcd.get(self._version_key):
            return {}
        (records, _), known, seen = await self._etcd.range(self._prefix, keys_only=True), self._seen, {}
        for name, revision in ((each.key, each.mod_revision) for each in records):
            if (name, revision) in known:
                seen[name, revision] = known[name, revision]
            elif record := await self._etcd.get(name):
                seen[name, record.mod_revision] = sealing_key_id(record.value)
        self._seen = seen
        return {name: key for (name, _), key in seen.items()}

    async def _is_key_shared(self, key: str) -> bool | None:
        """Return whether all replicas have a key; None if one does not respond."""
        bus = self._resources.bus
        try:
            for _ in range(PROBE_COUNT):
                reply = await bus.call(PROCESS_CERTIFICATE.of(self._resources.service), Empty(), timeout=PROBE_SECONDS)
                if key not in reply.secret_keys:
                    return False
        except (Refused, Unavailable):
            return None
        return True
