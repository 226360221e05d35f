"""Opens a component's connections to etcd and NATS, and checks that they work.

On shutdown they are closed last, so that the component's tasks can still send pending data.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus, connect_bus
from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.runtime.process.hosting import open_stop_event
from cilia.store.kvstore import Election, Etcd, connect_kvstore
from cilia.store.kvstore.election import LONG_LEASE_SECONDS, always_eligible
from cilia.store.kvstore.watch import RELAXED_IDLE_SECONDS
from cilia.store.replica.config import ReplicaConfig
from cilia.store.replica.formats import check_formats, upgrade_format
from cilia.store.replica.mirror import Mirror

MAX_SILENCE_SECONDS: Final = 1.5
"""Time without a response from etcd or the bus after which a replica must not lead. Both are
normally probed every half second.
"""


@dataclass(frozen=True, slots=True)
class HealthChecks:
    """The connection health checks of one replica. The supervisor must run ``run``."""

    mirror: Mirror
    bus: StallDetector

    def degraded_reason(self) -> str:
        """Return why the replica can't do its work, or an empty text."""
        return self._check_servers(self._degraded_seconds)

    def is_etcd_silent(self) -> bool:
        """Return True if the replica is degraded because etcd does not respond."""
        return self.mirror.silence > self._etcd_limit(self._degraded_seconds)

    @property
    def _degraded_seconds(self) -> float:
        return LONG_LEASE_SECONDS if self.bus.timing.is_starved else RELAXED_IDLE_SECONDS + MAX_SILENCE_SECONDS

    def _etcd_limit(self, relaxed_seconds: float) -> float:
        is_relaxed = self.bus.timing.is_relaxed(RELAXED_IDLE_SECONDS + MAX_SILENCE_SECONDS)
        return relaxed_seconds if is_relaxed else MAX_SILENCE_SECONDS

    def ineligible_reason(self) -> str:
        """Return why the replica must not lead, or an empty text."""
        return self._check_servers(LONG_LEASE_SECONDS)

    def _check_servers(self, relaxed_seconds: float) -> str:
        """Apply the relaxed limit to each server until its frequent probes have resumed."""
        etcd, bus, is_relaxed = self.mirror.silence, self.bus.silence, self.bus.timing.is_relaxed
        bus_limit = relaxed_seconds if is_relaxed(MAX_SILENCE_SECONDS) else MAX_SILENCE_SECONDS
        if self.bus.refused:
            return f"the bus denied its subscription to {', '.join(sorted(self.bus.refused))}"
        if etcd > self._etcd_limit(relaxed_seconds):
            return "etcd has not responded yet" if etcd == float("inf") else f"etcd has been silent for {etcd:.1f} s"
        return f"the bus has not answered for {bus:.1f} s" if bus > bus_limit else ""

    async def run(self) -> None:
        """Probe the bus periodically, until cancelled. The mirror probes etcd."""
        await self.bus.run()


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
