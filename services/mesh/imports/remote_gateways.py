"""Stores where the gateways of remote clusters have moved (docs/internals/mesh.md)."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import MAX_GATEWAYS, Gateways
from cilia.contracts.principals import Role
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, OutOfSpace, Txn, absent, put, unchanged
from services.mesh.cache import MeshCache
from services.mesh.imports.networks import Networks, parse_canonical_ip

log = logging.getLogger(__name__)

MIN_INTERVAL_SECONDS: Final = 1.0
"""Minimum interval between two writes that one remote cluster causes on one replica."""


def read_gateways(value: bytes) -> Gateways:
    """Decode a remote cluster's record. An invalid record has the generation 0."""
    with suppress(ValueError, RecursionError):
        found = msgspec.json.decode(value, type=Gateways)
        if 0 < found.generation < 1 << 53:
            return found
    return Gateways()


class RemoteGateways:
    """Every replica can store a record, because a remote cluster may call any gateway."""

    def __init__(self, etcd: Etcd, keys: Keys, cache: MeshCache) -> None:
        self._etcd, self._keys, self._cache = etcd, keys, cache
        self._next_write: dict[str, float] = {}

    def of(self, name: str) -> Gateways:
        """Return the stored record of a remote cluster."""
        return self._cache.remote_gateways.get(name, Gateways())

    @property
    def local(self) -> Gateways:
        """The record that this cluster announces."""
        return self._cache.gateways

    async def learn(self, name: str, value: bytes) -> None:
        """Store a cluster's record, unless it is invalid or of a replaced generation.

        Addresses outside the cluster's node networks are left out, so that a remote cluster cannot
        direct connections to other hosts.

        Raises:
            Unavailable: The record was not stored, so the caller should retry.
        """
        offered, connection = read_gateways(value), self._cache.remotes.get(name)
        if connection is None or offered.generation < max(1, self.of(name).generation):
            return
        networks = Networks.from_cidrs(connection.remote.membership.node_networks)
        addresses = tuple(each for each in offered.addresses[:MAX_GATEWAYS] if _is_within(networks, each))
        if (gateways := Gateways(offered.generation, addresses)) != self.of(name):
            await self._wait_for_rate_limit(name)
            with suppress(OutOfSpace):  # a full etcd must still serve its export
                await self._write(name, gateways, connection.revision)

    async def _wait_for_rate_limit(self, name: str) -> None:
        clock = asyncio.get_running_loop().time
        while (seconds := self._next_write.get(name, 0.0) - clock()) > 0:  # noqa: ASYNC110 - callers compete
            await asyncio.sleep(seconds)
        self._next_write[name] = clock() + MIN_INTERVAL_SECONDS

    async def _write(self, name: str, gateways: Gateways, connected_at: int) -> None:
        key = self._keys.remote_gateways + name
        record = await self._etcd.get(key)
        stored = read_gateways(record.value if record else b"")
        if stored == gateways or stored.generation > gateways.generation:
            return
        conditions = (
            unchanged(self._keys.remotes + name, connected_at),
            unchanged(key, record.mod_revision) if record else absent(key),
        )
        if not (await self._etcd.txn(Txn(conditions, (put(key, msgspec.json.encode(gateways)),)))).succeeded:
            raise Unavailable(Role.MESH, f"failed to store the gateways of cluster {name} because of a write conflict")
        log.info("cluster %s has its gateways at %s", name, ", ".join(gateways.addresses) or "the configured addresses")


def _is_within(networks: Networks, address: str) -> bool:
    try:
        number = parse_canonical_ip(address)
    except ValueError:
        return False
    return networks.holds(number, number)
