"""Detects and repairs changes that other programs have made to the BPF policy maps.

The maps are read in a worker thread. A policy that the agent updates during the read is skipped
until the next check. A node may have 100,000 entries, so they are compared individually only if
their checksum is wrong.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.kernel.datapath.errors import MapFull
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.policy.instructions import (
    UNREALISED,
    ClearNextVersion,
    DeleteEntries,
    Instruction,
    PutEntries,
    RealisedPolicy,
    StoreIdentity,
    StoreVersion,
)
from services.agent.core.policy.maps import PolicyMaps, PolicySlot, Sets
from services.agent.core.policy.reconciler import PolicyReconciler

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Repair:
    """The instructions that repair a slot, and descriptions of its differences."""

    realised: RealisedPolicy
    instructions: tuple[Instruction, ...]
    differences: tuple[str, ...]


class PolicyDrift:
    """Checks the policy maps for drift, and repairs them.

    Args:
        in_thread: Runs a function in a worker thread.
    """

    def __init__(
        self, maps: PolicyMaps, reconciler: PolicyReconciler, in_thread: Callable[..., Awaitable[Any]]
    ) -> None:
        self._maps = maps
        self._reconciler = reconciler
        self._in_thread = in_thread
        self._last_intact: tuple[int, int] | None = None
        """The write counter and the entries' digest at the last check that found no drift."""
        self._digests: dict[int, tuple[RealisedPolicy, int]] = {}
        self.error = ""
        """Why the latest check could not repair a slot; empty if it repaired all."""

    async def check_drift(self) -> list[Drift]:
        """Check and repair the maps once, and return the differences of each slot."""
        reconciler = self._reconciler
        state = self._maps.writes, await self._in_thread(self._maps.read_digest)
        is_intact = state == self._last_intact or state[1] == await self._in_thread(
            self._expected_digest, reconciler.slot_policies()
        )
        if is_intact and self._slots_are_intact():
            self._last_intact, self.error = state, ""
            return []
        before, busy = reconciler.slot_policies(), set(reconciler.cleanups.busy)
        sets: Sets = await self._in_thread(self._maps.read_sets)
        after, busy = reconciler.slot_policies(), busy | reconciler.cleanups.busy
        owners = reconciler.slot_identities()
        found, self.error = [], ""
        for slot in sorted((after.keys() | owners.keys() | {slot for slot, _ in sets}) - busy):
            realised = after.get(slot, UNREALISED)
            if before.get(slot, UNREALISED) is realised:
                repair = plan_repair(
                    slot, realised, self._maps.read_slot(slot), sets, owner=owners.get(slot, Identity(0))
                )
                found += self._repair(slot, repair)
        self._last_intact = state if not (found or busy or self.error) and self._maps.writes == state[0] else None
        return found

    def _expected_digest(self, policies: dict[int, RealisedPolicy]) -> int:
        """Return the digest of all enforced entries, computing it only for changed slots."""
        for slot, policy in policies.items():
            if slot not in self._digests or self._digests[slot][0] is not policy:
                self._digests[slot] = policy, self._maps.digest_of(slot, policy)
        return sum(digest for _, digest in self._digests.values()) % (1 << 64)

    def _slots_are_intact(self) -> bool:
        """Return True if every slot has the version and identity that the agent wrote."""
        policies, owners = self._reconciler.slot_policies(), self._reconciler.slot_identities()
        for slot in policies.keys() | owners.keys():
            found, realised = self._maps.read_slot(slot), policies.get(slot, UNREALISED)
            if (found.current, found.identity) != (realised.version, owners.get(slot, 0)) or found.policy_epoch:
                return False
        return True

    def _repair(self, slot: int, repair: Repair) -> list[Drift]:
        if not repair.differences:
            return []
        try:
            self._maps.execute(repair.instructions)
        except MapFull as full:  # external entries fill the map; repairing the other slots removes them
            log.error("failed to repair the BPF policy maps at index %d, will retry: %s", slot, full)
            self.error = f"failed to repair the BPF policy maps at index {slot}, will retry: {full}"
            return []
        self._reconciler.record_repair(slot, repair.realised)
        return [Drift(f"policy of slot {slot}", repair.differences)]


def plan_repair(slot: int, realised: RealisedPolicy, slot_words: PolicySlot, sets: Sets, *, owner: Identity) -> Repair:
    """Plan the instructions that restore a slot to the policy that the agent wrote.

    The revision is incremented, so that flows allowed by wrong entries are re-evaluated.

    Args:
        slot_words: The slot as read from the kernel. No switch may be in progress for it.
        owner: The identity that owns the slot; 0 if it is free.
    """
    version = slot_words.current
    found, other = sets.get((slot, realised.version.set), {}), sets.get((slot, realised.version.set ^ 1), {})
    wrong = {key: entry for key, entry in realised.entries.items() if found.get(key) != entry}
    foreign, stray = frozenset(found.keys() - realised.entries.keys()), frozenset(other.keys() - realised.leftover)
    differences = [
        *(_describe_difference(key, found.get(key), entry) for key, entry in wrong.items()),
        *(_describe_difference(key, found[key], None) for key in foreign),
        *(_describe_difference(key, other[key], None) for key in stray),
    ]
    if version != realised.version:
        differences.append(f"its version was {version}, not {realised.version}")
    if slot_words.policy_epoch:
        differences.append(
            f"it had an unexpected pending version {slot_words.next} for epoch {slot_words.policy_epoch}"
        )
    if slot_words.identity != owner:
        differences.append(f"its identity was {slot_words.identity}, not {owner}")
    newest = max(
        realised.version.revision, version.revision, slot_words.next.revision if slot_words.policy_epoch else 0
    )
    revision = newest + 1
    repaired = RealisedPolicy(replace(realised.version, revision=revision), realised.entries, realised.leftover)
    steps: list[Instruction] = []
    if foreign:
        steps.append(DeleteEntries(slot, realised.version.set, foreign))
    if stray:
        steps.append(DeleteEntries(slot, realised.version.set ^ 1, stray))
    if wrong:
        steps.append(PutEntries(slot, realised.version.set, wrong))
    steps += [StoreVersion(slot, repaired.version), ClearNextVersion(slot), StoreIdentity(slot, owner)]
    return Repair(repaired, tuple(steps), tuple(differences))


def _describe_difference(key: PolicyKey, found: PolicyEntry | None, wanted: PolicyEntry | None) -> str:
    return f"{key} was {found or 'missing'}, not {wanted or 'missing'}"
