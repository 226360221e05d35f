"""Stores the saved state in Kubernetes Secrets, so that each save is atomic.

The *head* Secret has the recent changes, and names a *base* that is split into further Secrets.
There are two banks of those. A new base goes into the unused bank, and counts once the head names
it. Every write depends on the head's resource version, so a new writer fences all earlier ones.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from cilia.contracts.installation import SECRET_LABELS
from cilia.contracts.saved_state import Reached
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.kvstore import KvstoreError
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import LeadershipLost
from services.kubernetes.api.objects import Metadata, Object
from services.kubernetes.api.resources import CONFIG_MAPS, SECRETS
from services.kubernetes.saved.pages import Entry, merge, pack, unpack

HEAD: Final = "cilia-saved"
FORMAT: Final = b"1"
HEAD_BYTES: Final = 128_000
"""Size of the compressed changes at which they move from the head into a new base."""
PART_BYTES: Final = 750_000
"""Size of a base's part. A Secret holds 1 MiB, and aiohttp warns of a larger request."""
MAX_PARTS: Final = 32
"""Number of Secrets in a bank. The chart's Role lists their names."""


class _Secret(msgspec.Struct, frozen=True):
    metadata: Metadata = Metadata()
    data: dict[str, bytes] = {}


class _ConfigMap(msgspec.Struct, frozen=True):
    data: dict[str, str] = {}


class _Head(msgspec.Struct, frozen=True):
    reached: Reached = Reached()
    changes: list[bytes] = []
    bank: str = "b"
    digests: list[bytes] = []
    """SHA-256 of each part of the base."""

    @property
    def parts(self) -> dict[str, bytes]:
        return {f"{HEAD}-{self.bank}{number}": digest for number, digest in enumerate(self.digests)}


class SecretCopy:
    """One writer's access to the Secrets. After any error, the writer needs a new instance."""

    def __init__(self, client: Client, namespace: str) -> None:
        self._client, self._namespace = client, namespace
        self._stored, self._head, self._damage = _Secret(), _Head(), ""
        self._base: list[bytes] = []
        self._changes: dict[str, bytes | None] = {}
        self._is_base_stored = False

    @property
    def reached(self) -> Reached:
        """The revisions that the Secrets have."""
        return self._head.reached

    async def open(self, epoch: str) -> str:
        """Read the head, and return the epoch of its last writer.

        Raises:
            Unavailable: ``epoch`` is not the current one. This is checked after the read, so a
                later claim fails if a newer epoch has claimed the head in between.
        """
        self._stored = await self._get(HEAD)
        listed = await self._client.call(
            Request("GET", CONFIG_MAPS.path(f"{self._namespace}/{SERVERS_CONFIG_MAP}")), _ConfigMap
        )
        try:
            current = msgspec.json.decode(listed.data.get(SERVERS_FILE, ""), type=Servers).epoch
        except msgspec.DecodeError:
            current = ""
        if current != epoch:
            raise Unavailable("the saved state", f"the ConfigMap {SERVERS_CONFIG_MAP} does not name epoch {epoch}")
        try:
            self._head = _read_head(self._stored.data)
        except CopyDamaged as error:
            self._damage = str(error)
        return self._stored.data.get("epoch", b"").decode(errors="replace")

    async def claim(self, epoch: str) -> None:
        """Become the only writer. The saved records stay as they are."""
        await self._update_head({"epoch": epoch.encode()})

    async def read(self) -> Iterator[Entry] | None:
        """Return the saved records, or None if nothing was ever saved.

        Raises:
            CopyDamaged: A Secret is missing or altered.
        """
        if self._damage:
            raise CopyDamaged(self._damage)
        parts = []
        for name, digest in self._head.parts.items():
            parts.append((await self._get(name)).data.get("part", b""))
            if _digest(parts[-1]) != digest:
                await self._check_claim()
                raise CopyDamaged(f"the Secret {name} is missing or damaged")
        base = msgspec.msgpack.decode(b"".join(parts), type=list[bytes]) if parts else []
        return merge(base, dict(unpack(self._head.changes))) if self.reached.revisions else None

    async def verify(self) -> None:
        """Raise Unavailable if a Secret was changed or deleted since the last save."""
        await self._check_claim()
        try:
            await self.read()
        except CopyDamaged as error:
            raise Unavailable("the saved state", str(error)) from error

    def begin(self, pages: list[bytes]) -> None:
        """Set the records that replace all saved ones in the next :meth:`save`."""
        self._base, self._changes, self._is_base_stored = pages, {}, False

    async def save(self, changes: Mapping[str, bytes | None], reached: Reached) -> int:
        """Save changes atomically. Return the size of the head in bytes."""
        self._changes |= changes
        old, pages = self._head, await asyncio.to_thread(pack, self._changes.items())
        if self._is_base_stored and sum(map(len, pages)) <= HEAD_BYTES:
            head = _Head(reached, pages, old.bank, old.digests)
        else:
            self.begin(await asyncio.to_thread(pack, merge(self._base, self._changes)))
            head = await self._store_base(reached)
        encoded = msgspec.msgpack.encode(head)
        await self._update_head({"format": FORMAT, "head": encoded, "sha256": _digest(encoded)})
        self._head, self._damage, self._is_base_stored = head, "", bool(head.digests)
        for name in old.parts.keys() - head.parts.keys():
            await self._put_part(name, b"")
        return len(encoded)

    async def _store_base(self, reached: Reached) -> _Head:
        if sum(map(len, self._base)) <= HEAD_BYTES:
            return _Head(reached, self._base)
        data = msgspec.msgpack.encode(self._base)
        parts = [data[at : at + PART_BYTES] for at in range(0, len(data), PART_BYTES)]
        if len(parts) > MAX_PARTS:
            raise StateTooLarge(len(data))
        head = _Head(reached, [], "a" if self._head.bank == "b" else "b", [*map(_digest, parts)])
        for name, part in zip(head.parts, parts, strict=True):
            await self._put_part(name, part)
        return head

    async def _put_part(self, name: str, part: bytes) -> None:
        """Write a part. A newer writer's part has another version than the one before the check."""
        found = await self._get(name)
        await self._check_claim()
        await self._put(name, found, {"part": part})

    async def _check_claim(self) -> None:
        if (await self._get(HEAD)).metadata.resource_version != self._stored.metadata.resource_version:
            raise LeadershipLost

    async def _update_head(self, items: dict[str, bytes]) -> None:
        self._stored = await self._put(HEAD, self._stored, self._stored.data | items)

    async def _get(self, name: str) -> _Secret:
        key = f"{self._namespace}/{name}"
        return await self._client.find(Request("GET", SECRETS.path(key)), key, _Secret) or _Secret()

    async def _put(self, name: str, found: _Secret, data: dict[str, bytes]) -> _Secret:
        version = found.metadata.resource_version
        data = data | {"nonce": secrets.token_bytes(8)}  # an identical update would keep the version
        metadata = {"name": name, "labels": SECRET_LABELS, "resourceVersion": version}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
        method, key = ("PUT", f"{self._namespace}/{name}") if version else ("POST", f"{self._namespace}/")
        return _Secret((await self._client.call(Request(method, SECRETS.path(key), body=body), Object)).metadata, data)


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def _read_head(items: Mapping[str, bytes]) -> _Head:
    if items.keys().isdisjoint(("format", "head", "sha256")):
        return _Head()
    if (found := items.get("format", b"")) != FORMAT:
        raise CopyDamaged(f"the Secret {HEAD} has format {found.decode(errors='replace')!r}, which is unknown")
    if _digest(items.get("head", b"")) != items.get("sha256"):
        raise CopyDamaged(f"the Secret {HEAD} is damaged")
    return msgspec.msgpack.decode(items["head"], type=_Head)


class CopyDamaged(Failure):
    """The Secrets do not contain a complete copy that this release can read."""


class StateTooLarge(Unavailable):
    """The records do not fit into the Secrets."""

    def __init__(self, size_bytes: int) -> None:
        limit = f"its Secrets hold {MAX_PARTS * PART_BYTES:,}; apply large objects with kubectl instead"
        super().__init__("the saved state", f"it has {size_bytes:,} bytes, but {limit}")


class EtcdEmptied(KvstoreError):
    """etcd has lost its keys within an epoch, so its contents must not replace the saved state."""

    def __init__(self) -> None:
        super().__init__(
            "etcd has lost its keys, so the saved state stays as it is; "
            "restore a backup, or delete the Secret cilia-saved to save what etcd has"
        )
