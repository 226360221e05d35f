"""Keeps host versions in ordinary policy slots, through the policy reconciler."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.bus import Bus
from cilia.contracts.host_policy import VERSION_MARK
from cilia.contracts.identities import prefix_range
from cilia.contracts.ids import Identity
from cilia.contracts.tables import ONE_SHARD, PolicyEntry, PolicyKey
from cilia.runtime.concurrency.notify import finishes_within
from services.agent.base.address import Prefix
from services.agent.base.errors import NoPolicySlot
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.reconciler import IpcacheReconciler
from services.agent.core.node.tables import Tables
from services.agent.core.policy.reconciler import PolicyReconciler
from services.agent.features.host_firewall.copies import VersionCopies

WAIT_SECONDS: Final = 2.0


class Versions:
    """The host versions that the node holds in its policy maps."""

    def __init__(
        self, policy: PolicyReconciler, ipcache: IpcacheReconciler, tables: Tables, *, bus: Bus, file: Path
    ) -> None:
        self.policy, self._ipcache, self._tables = policy, ipcache, tables
        self._held: set[Identity] = set()
        self.copies = VersionCopies(bus, file, self._is_unknown)
        tables.resolved.host_digest = self.copies.digest

    def hold(self, versions: Iterable[Identity]) -> None:
        """Maintain exactly these versions. They must include those that the programs use."""
        before, self._held = self._held, set(filter(None, versions))
        for version in before - self._held:
            self.policy.release(version)
        for version in self._held:
            with suppress(NoPolicySlot):  # why_unready reports it
                self.policy.ensure(version)

    def slot(self, version: Identity) -> int:
        """Return the slot that has a version's entries; 0 if there is none."""
        return self.policy.slot(version) if VERSION_MARK in self._entries(version) else 0

    def is_delivered(self, version: Identity) -> bool:
        """Return True if the policy component resolves a version, and its slot has the result."""
        return version in self.policy.realised and not (version in self.policy.refused or self._is_unknown(version))

    def resolved_entries(self, version: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return a version's entries with their name patterns; none unless it is delivered."""
        rows = self._tables.resolved.rows(str(version)) if self.is_delivered(version) else {}
        return {key.key: entry for key, entry in rows.items()}

    def ipcache(self) -> dict[Prefix, Location]:
        """Return a copy of the kernel's ipcache."""
        return dict(self._ipcache.plan.applied)

    def inputs(self, version: Identity) -> tuple[int, ...]:
        """Return numbers that change whenever a version's entries or its peers' addresses do."""
        sequences = self._tables.nodes.sequence(ONE_SHARD), self._tables.prefixes.sequence(ONE_SHARD)
        return version, self.policy.realised.get(version, 0), len(self._ipcache.plan.applied), *sequences

    def is_lost(self, version: Identity) -> bool:
        """Return True if a version is gone, or does not fit."""
        return version in self.policy.refused or self.is_gone(version)

    def is_gone(self, version: Identity) -> bool:
        """Return True if neither the policy component nor this node has a version's content."""
        return self._is_unknown(version) and version not in self.copies

    def _is_unknown(self, version: Identity) -> bool:
        resolved, shard = self._tables.resolved, str(version)
        return version in self._held and resolved.shard_complete(shard) and not resolved.rows(shard)

    async def why_unready(self, version: Identity) -> str:
        """Wait briefly for a version and for its peers' addresses. Return what is still missing."""
        if not self.policy.slot(version):
            return "the node has no free policy slot"
        if refusal := self.policy.refused.get(version):
            return str(refusal)
        if not (version in self.policy.realised and self.slot(version)):
            return "the agent is loading the policy"
        prefixes = self._tables.prefixes
        named = {key.identity for key in self._entries(version) if int(key.identity) in prefix_range()}
        # The wait may time out, because the identity of an unused prefix outlives its row.
        has_rows = prefixes.wait_until(lambda: named <= {row.identity for row in prefixes.rows(ONE_SHARD).values()})
        await finishes_within(WAIT_SECONDS, has_rows)
        if not await finishes_within(WAIT_SECONDS, self._wait_for_ipcache()):
            return "the agent is loading the addresses of nodes and CIDRs"
        return ""

    async def _wait_for_ipcache(self) -> None:
        await self._ipcache.wait_pruned()
        await self._ipcache.wait_prefixes(list(self._tables.prefixes.rows(ONE_SHARD)))

    def _entries(self, version: Identity) -> Mapping[PolicyKey, PolicyEntry]:
        return self.policy.policy_of(version).entries
