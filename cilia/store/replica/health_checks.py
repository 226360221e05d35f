"""Checks that a replica can reach etcd and NATS, which it needs in order to be the leader."""

from dataclasses import dataclass
from typing import Final

from cilia.bus.rpc.stalls import StallDetector
from cilia.store.kvstore.election import LONG_LEASE_SECONDS
from cilia.store.kvstore.watch import RELAXED_IDLE_SECONDS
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
