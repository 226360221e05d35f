"""Opens a component's connections to etcd and NATS.

On shutdown they are closed last, so that the component's tasks can still send pending data.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from cilia.bus import Bus, connect_bus
from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.runtime.process.hosting import open_stop_event
from cilia.store.kvstore import Election, Etcd, connect_kvstore
from cilia.store.kvstore.election import always_eligible
from cilia.store.replica.config import ReplicaConfig
from cilia.store.replica.formats import check_formats, upgrade_format
from cilia.store.replica.health_checks import HealthChecks
from cilia.store.replica.mirror import Mirror


@dataclass(frozen=True, slots=True)
class Resources:
    """The settings, connections, leader election and stop event that every replica has."""

    service: str
    config: ReplicaConfig
    stop: asyncio.Event
    bus: Bus
    etcd: Etcd
    mirror: Mirror
    checks: HealthChecks
    election: Election


@asynccontextmanager
async def open_resources(
    service: str, config: ReplicaConfig, *, unfit: Callable[[], str] = always_eligible
) -> AsyncIterator[Resources]:
    """Connect to the bus and to etcd, and migrate the keys that an earlier release left there.

    Args:
        unfit: Returns a component-specific reason why the replica must not lead, or an empty
            string. The connections are checked in any case.

    Raises:
        Unavailable: The bus or etcd does not respond.
        UnsupportedFormat: A newer release has written to etcd.
    """
    async with (
        open_stop_event() as stop,
        connect_bus(config.nats, cluster=config.cluster, name=f"{service}.{config.replica}") as bus,
        connect_kvstore(config.etcd, timeout_seconds=config.nats.connect_seconds) as etcd,
    ):
        keys, clock = Keys(config.cluster), asyncio.get_running_loop().time
        mirror = Mirror(etcd, keys, service, clock=clock)
        check_formats(keys, (await etcd.range(keys.all_progress))[0])
        await mirror.barrier.record_start()
        await upgrade_format(etcd, keys, service)
        checks = HealthChecks(mirror, StallDetector(bus, clock))
        etcd.is_relaxed = checks.bus.timing.is_relaxed
        election = Election(
            etcd,
            keys.leader(service),
            config.replica,
            ttl_seconds=config.election_seconds,
            unfit=lambda: checks.ineligible_reason() or unfit(),
            # etcd cannot fence writes to the API server, so kubernetes keeps its lease short.
            prefers_long_lease=config.current_replicas() == 1 and service != Role.KUBERNETES,
            timing=checks.bus.timing,
            clock=clock,
        )
        yield Resources(service, config, stop, bus, etcd, mirror, checks, election)
