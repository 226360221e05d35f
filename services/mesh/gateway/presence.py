"""Records where this cluster's gateways run, when Kubernetes schedules them freely."""

import asyncio
import logging
import time
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Gateways
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, LeaseNotFound, Txn, absent, put, unchanged
from services.mesh.config import Config

log = logging.getLogger(__name__)

LEASE_SECONDS: Final = 30
RETRY_SECONDS: Final = 1.0


class _Generation(Struct, frozen=True):
    etcd_id: int = 0
    number: int = 0


async def find_own_gateway(etcd: Etcd, keys: Keys, config: Config) -> Gateways:
    """Return the generation and the address that this replica announces, if any."""
    if not config.is_placed_freely:
        return Gateways()
    generation = await claim_generation(etcd, keys)
    with suppress(ValueError):
        address = ip_address(config.listen.rpartition(":")[0].strip("[]"))
        if not (config.advertise or address.is_unspecified):
            return Gateways(generation, (str(address),))
    return Gateways(generation)


async def claim_generation(etcd: Etcd, keys: Keys, now_ms: int | None = None) -> int:
    """Return the generation of the local etcd cluster. The first replica on a new one chooses it.

    The number exceeds the one from the saved state, even if the clock is behind. It is at least the
    Unix time in ms, because a backup may lack the latest generation.

    Raises:
        Unavailable: etcd does not respond.
    """
    key = keys.mesh_generation
    while True:
        record, stored = await etcd.get(key), _Generation()
        with suppress(ValueError):
            stored = msgspec.json.decode(record.value if record else b"", type=_Generation)
        if stored.number and stored.etcd_id == etcd.seen_cluster_id:
            return stored.number
        number = max(stored.number + 1, now_ms or time.time_ns() // 10**6)
        write = put(key, msgspec.json.encode(_Generation(etcd.seen_cluster_id, number)))
        await etcd.txn(Txn((unchanged(key, record.mod_revision) if record else absent(key),), (write,)))


async def keep_registered(etcd: Etcd, keys: Keys, own: Gateways) -> None:
    """Keep this replica's address in etcd under a lease, until cancelled."""
    while own.addresses:
        try:
            lease = await etcd.grant(LEASE_SECONDS)
            await etcd.put(keys.mesh_replicas + own.addresses[0], b"", lease)
            while True:
                await asyncio.sleep(LEASE_SECONDS / 3)
                await etcd.keep_alive(lease)
        except (Unavailable, LeaseNotFound) as error:
            log.info("failed to register the address of this mesh gateway, will retry: %s", error)
        await asyncio.sleep(RETRY_SECONDS)
    await asyncio.Event().wait()
