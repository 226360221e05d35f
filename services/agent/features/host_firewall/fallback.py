"""Keeps the confirmed version's snapshot (:mod:`.snapshot`) current, and loads it on demand."""

import asyncio
import time
from contextlib import suppress
from typing import Final

from cilia.contracts.host_policy import NO_VERSION
from cilia.contracts.ids import Identity
from cilia.kernel.datapath.rcu import synchronize_rcu
from services.agent.base.errors import AgentError
from services.agent.features.host_firewall.maps import FirewallMaps
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT, Snapshot, take_snapshot
from services.agent.features.host_firewall.versions import Versions

REFRESH_SECONDS: Final = 30.0
POLL_SECONDS: Final = 0.05


class Fallback:
    """The snapshot that stands in for a confirmed version that the control plane cannot deliver.

    Attributes:
        version: The version for which the snapshot stands in now; 0 if it is not in use.
    """

    def __init__(self, versions: Versions, maps: FirewallMaps, snapshot: Snapshot | None) -> None:
        self._versions, self._policy, self._maps, self._snapshot = versions, versions.policy, maps, snapshot
        self._inputs: tuple[int, ...] = ()
        self._refresh_at = 0.0
        self.version = NO_VERSION
        self.error = ""

    def snapshot_of(self, version: Identity) -> Snapshot | None:
        """Return a version's snapshot, if the node has it."""
        return self._snapshot if self._snapshot and self._snapshot.version == version else None

    def adopt(self) -> None:
        """Keep the snapshot that the previous agent has left in force."""
        if snapshot := self._snapshot:
            with suppress(AgentError):  # the slot keeps its entries
                self._policy.pin(SNAPSHOT_SUBJECT, dict(snapshot.entries))
            self._use(snapshot)

    async def load(self, snapshot: Snapshot) -> bool:
        """Write a snapshot to its slot. Return False if it does not fit."""
        try:
            while True:
                if self._policy.pin(SNAPSHOT_SUBJECT, dict(snapshot.entries)):
                    break
                await asyncio.sleep(POLL_SECONDS)
        except AgentError as error:
            self.error = f"failed to load the node's snapshot of its host policy: {error}"
            self._policy.unpin(SNAPSHOT_SUBJECT)
            return False
        self._use(snapshot)
        return True

    def _use(self, snapshot: Snapshot) -> None:
        self._maps.set_snapshot_peers(snapshot.peers)
        self.version, self.error = snapshot.version, ""

    async def unload(self) -> bool:
        """Release a snapshot that is out of use. Return True if the guards must be written."""
        if self.version or SNAPSHOT_SUBJECT not in self._policy.pinned:
            return False
        await asyncio.to_thread(synchronize_rcu)  # a program may still be reading it
        self._policy.unpin(SNAPSHOT_SUBJECT)
        self._maps.set_snapshot_peers({})
        return True

    async def refresh(self, confirmed: Identity) -> None:
        """Take the snapshot again if it is due, because nodes or a Service's backends change."""
        if not confirmed:
            self._snapshot, self.error = None, ""
        elif not self.version and time.monotonic() >= self._refresh_at:
            is_changed = self._inputs != self._versions.inputs(confirmed)
            if is_changed and not await self._versions.why_unready(confirmed):
                await self.take(confirmed)

    async def take(self, version: Identity) -> None:
        """Take the snapshot of a version whose peers are all in the ipcache."""
        if not (entries := self._versions.resolved_entries(version)):
            return
        self._inputs, self._refresh_at = self._versions.inputs(version), time.monotonic() + REFRESH_SECONDS
        snapshot = await asyncio.to_thread(take_snapshot, version, entries, self._versions.ipcache())
        self._snapshot, self.error = snapshot, ""
