"""Handles requests to connect and disconnect remote clusters, on any replica.

A new cluster is validated against the clusters that are already connected, the local pod address
pools and the local cluster ID. It is stored only if none of those has changed in the meantime. If
two requests conflict, one is therefore rejected, even if different replicas handle them.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.mesh_service import MESH_CONNECT, MESH_DISCONNECT, Connect, Disconnect
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.names import suggest
from cilia.contracts.principals import Role
from cilia.model.mesh.conflicts import find_conflict, find_overlap
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.pki.sealing import CannotDecrypt
from cilia.store.kvstore import Etcd, Record, Txn, delete, put, unchanged, unchanged_prefix
from cilia.store.replica.vault import Vault
from services.mesh.cache import MeshCache
from services.mesh.removal import remove_remote
from services.mesh.validation import check_connect, check_seconds

log = logging.getLogger(__name__)

ATTEMPTS: Final = 20
"""Maximum number of attempts. An attempt only fails because of a concurrent change."""
RETRY_SECONDS: Final = 0.02


@dataclass(frozen=True, slots=True)
class Connections:
    """The handlers of ``connect`` and ``disconnect``.

    Attributes:
        cluster_ips: Returns the known ClusterIPs of the local Services.
    """

    etcd: Etcd
    keys: Keys
    cache: MeshCache
    cluster_ips: Callable[[], Iterable[str]]
    vault: Vault | None = None

    @property
    def calls(self) -> Calls:
        """Calls by their names."""
        return {**MESH_CONNECT.handled_by(self.connect), **MESH_DISCONNECT.handled_by(self.disconnect)}

    async def connect(self, request: Connect) -> Empty:
        """Store a connection, and cancel a pending disconnection. A repeat writes nothing.

        Raises:
            Refused: A field is invalid, or conflicts with a cluster that the error names.
        """
        check_connect(request)
        keys, remote = self.keys, replace(request.remote, leave_seconds=0.0)
        name = remote.membership.name
        secret = None if request.credentials is None else msgspec.json.encode(request.credentials)
        for _ in range(ATTEMPTS):
            records, revision = await self.etcd.range(keys.remotes)
            remotes = {each.membership.name: each for each in map(_read, records) if each is not None}
            previous, claimed_at = remotes.get(name), self.cache.claimed_at
            conditions = [unchanged_prefix(keys.remotes, revision)]
            if previous is None or previous.membership != remote.membership:  # always allow new credentials
                self._check_conflicts(remote.membership, [each.membership for each in remotes.values()])
                conditions += [unchanged_prefix(prefix, claimed_at) for prefix in (keys.pools, keys.numbering)]
            stored = await self.etcd.get(keys.secrets + name)
            if request.dry_run or (previous == remote and (stored and self._decrypt(stored)) == secret):
                return Empty()
            conditions += [
                unchanged(each.key, each.mod_revision) for each in records if each.key == keys.remotes + name
            ]
            value = await self.vault.protect(keys.secrets + name, secret) if self.vault and secret else secret
            credentials = delete(keys.secrets + name) if value is None else put(keys.secrets + name, value)
            writes = [put(keys.remotes + name, msgspec.json.encode(remote)), credentials]
            if (gateways := self.cache.remote_gateways.get(name)) is not None:
                # The cluster may have been installed again with an earlier clock. The addresses
                # stay, because 'cilia mesh rotate' repeats the endpoints of the first connection.
                writes.append(put(keys.remote_gateways + name, msgspec.json.encode(replace(gateways, generation=0))))
            if (await self.etcd.txn(Txn(conditions, writes))).succeeded:
                log.info("connected cluster %s at %s", name, ", ".join(remote.endpoints))
                return Empty()
            await asyncio.sleep(RETRY_SECONDS)
        raise Unavailable(Role.MESH, f"failed to connect cluster {name} because of repeated write conflicts")

    async def disconnect(self, request: Disconnect) -> Empty:
        """Remove a connection and its rows, immediately or after a grace period.

        A repeated request can shorten the grace period, but not extend it.

        Raises:
            Refused: No cluster of that name is connected.
        """
        check_seconds("grace_seconds", request.grace_seconds)
        name, key = request.name, self.keys.remotes + request.name
        for _ in range(ATTEMPTS):
            record = await self.etcd.get(key)
            if record is None:
                text = f"no cluster {name!r} is connected{suggest(name, self.cache.remotes)}"
                raise Refused(Problem(ProblemCode.NOT_FOUND, text, "name", name))
            remote, writes = _read(record), remove_remote(self.keys, name)
            if remote is not None and request.grace_seconds:
                if 0 < remote.leave_seconds <= request.grace_seconds:
                    return Empty()
                writes = [put(key, msgspec.json.encode(replace(remote, leave_seconds=request.grace_seconds)))]
            if (await self.etcd.txn(Txn((unchanged(key, record.mod_revision),), writes))).succeeded:
                log.info("disconnected cluster %s with a grace period of %g s", name, request.grace_seconds)
                return Empty()
        raise Unavailable(Role.MESH, f"failed to disconnect cluster {name} because of repeated write conflicts")

    def _decrypt(self, stored: Record) -> bytes:
        try:
            return self.vault.open(stored.key, stored.value) if self.vault else stored.value
        except CannotDecrypt:  # new credentials replace them
            return stored.value

    def _check_conflicts(self, claims: Membership, others: Iterable[Membership]) -> None:
        ours = self.cache.membership
        if unfit := self.cache.why_ineligible():
            raise Refused(Problem(ProblemCode.CONFLICT, unfit))
        if found := find_conflict(claims, ours, others):
            code = ProblemCode.CONFLICT if found.other else ProblemCode.INVALID
            raise Refused(Problem(code, found.text, found.field, found.value))
        if pair := find_overlap(claims.pod_networks, self.cluster_ips()):
            text = f"pod network {pair[0]} of cluster {claims.name} overlaps ClusterIP {pair[1]} of cluster {ours.name}"
            raise Refused(Problem(ProblemCode.CONFLICT, text, "pod_networks", pair[0]))


def _read(record: Record) -> Remote | None:
    """Decode a stored connection; None if it is corrupt. The informer logs and ignores that too."""
    try:
        return msgspec.json.decode(record.value, type=Remote)
    except msgspec.DecodeError:
        return None
