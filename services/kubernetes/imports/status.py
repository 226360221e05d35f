"""Reports whether Cilia accepted each Kubernetes object, as status conditions and Events.

It compares against the object's current status, so it writes once per state change and repeats
nothing after a failover.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from cilia.contracts.announcements import Condition
from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.service_objects import ServiceSpec
from services.kubernetes.api.errors import Conflict
from services.kubernetes.api.writer import Writer
from services.kubernetes.events import Events
from services.kubernetes.imports import conditions
from services.kubernetes.imports.conditions import ACCEPTED, VALID, patch_conditions, patch_service
from services.kubernetes.imports.enforcement import POLLED_KINDS, SETTLE_SECONDS, EnforcementStates
from services.kubernetes.imports.importer import Refusal
from services.kubernetes.imports.inventory import Addresses, Inventory
from services.kubernetes.imports.objects import ImportedObject
from services.kubernetes.imports.sources import Sources
from services.kubernetes.workqueue import WorkQueue

MAX_BACKOFF_SECONDS: Final = 30.0
MAX_CONCURRENT_WRITES: Final = 8


class StatusWriter:
    """Writes the status and Events of imported objects.

    Attributes:
        queue: The keys of the objects to reconcile.
        events: The Event queue, whose loop must be run too.
    """

    def __init__(
        self,
        api: Writer,
        *,
        sources: Sources,
        inventory: Inventory,
        survey: EnforcementStates,
        refusals: Mapping[str, Refusal],
        derived: Mapping[str, tuple[Condition, ...]],
    ) -> None:
        self.queue = WorkQueue("the status of", self._reconcile, max_delay_seconds=MAX_BACKOFF_SECONDS)
        self.events = Events(api)
        self._api, self._sources, self._inventory = api, sources, inventory
        self._survey, self._refusals, self._derived = survey, refusals, derived
        self._outdated: dict[str, str] = {}
        """Cached resource versions that are known to be outdated, until the watch replaces them."""
        self._warned: dict[str, dict[int, asyncio.TimerHandle | None]] = {}
        """Digests of each object's current warnings, with the timer if the Event is delayed."""

    async def run(self) -> None:
        """Reconcile the status of queued objects until cancelled."""
        await self._inventory.reach_in_time(1)
        try:
            await self.queue.run(MAX_CONCURRENT_WRITES)
        finally:
            for warnings in self._warned.values():
                _cancel_timers(warnings)

    async def _reconcile(self, key: str) -> bool:
        found, refusal = self._sources.get(key), self._refusals.get(key)
        if found and self._outdated.get(key) == found.metadata.resource_version:
            return True
        self._outdated.pop(key, None)
        if found is None:
            _cancel_timers(self._warned.pop(key, {}))
            return True
        if self._inventory.has(key, found.document):
            refusal = None
        elif refusal is None or refusal.document != found.document:
            return True  # the import is still pending
        self._warn(key, found, refusal)
        if patch := self._patch(key, found, refusal):
            await self._write(key, found, patch)
        return True

    def _patch(self, key: str, found: ImportedObject, refusal: Refusal | None) -> dict[str, object]:
        kind, now = kind_of(key), datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        if not KINDS[kind].status or found.is_foreign or self._sources.beside_cilium:
            return {}
        if kind == ServiceSpec.kind:
            return patch_service(found, self._addresses(key), now)
        if kind not in POLLED_KINDS:
            valid = conditions.refused_condition(refusal.problem) if refusal else ACCEPTED
            derived = self._derived.get(key) or ()
            if refusal and kind == EgressPolicySpec.kind:  # the stored conditions describe another version
                derived = (*derived, Condition("Ready", False, "Refused", "this version is not enforced"))
            return patch_conditions(found, {VALID: valid, **conditions.of_derived(derived)}, now)
        if refusal:
            stand_in = conditions.describe_substitute(key, refusal.stored_as, refusal.left_out)
            wanted = conditions.refused_policy_conditions(
                refusal.problem, has_previous=key in self._inventory.stored, stand_in=stand_in
            )
            return patch_conditions(found, wanted, now)
        finding = self._survey.findings.get(key)
        return patch_conditions(found, conditions.policy_conditions(found, *finding), now) if finding else {}

    def _addresses(self, key: str) -> Addresses:
        return self._inventory.addresses.get(key, Addresses()) if key in self._inventory.stored else Addresses()

    def _warn(self, key: str, found: ImportedObject, refusal: Refusal | None) -> None:
        warnings = {"PartlyServed": "; ".join(found.omissions)}
        finding = self._survey.findings.get(key)
        if finding and not refusal:
            warnings["IneffectiveRule"] = "; ".join(finding.state.warnings)[: conditions.MAX_MESSAGE_LENGTH]
        if refusal:
            stand_in = conditions.describe_substitute(key, refusal.stored_as, refusal.left_out)
            warnings["Refused"] = "; ".join(filter(None, (refusal.problem.message, stand_in)))
        elif finding and finding.state.unenforced:
            warnings["PartlyEnforced"] = conditions.describe_unenforced(finding.state.unenforced)
        elif found.is_on_nodes or (self._inventory.pools and not found.is_foreign):  # or a cloud assigns addresses
            warnings["NoAddress"] = self._addresses(key).pending
        if kind_of(key) == ServiceSpec.kind:
            warnings |= {each.reason: each.message for each in self._derived.get(key) or () if each.is_problem}
        # An Event cannot be taken back, so it waits if another object could still resolve it.
        delayed = ("Refused",) if refusal and not refusal.is_final else ("NoAddress", "IneffectiveRule")
        previous, resource = self._warned.pop(key, {}), self._sources.reflectors[kind_of(key)].resource
        for reason, message in warnings.items():
            if not message:
                continue
            occasion = found.metadata.generation, message if reason == "PartlyServed" else found.document
            digest, timer = hash((found.metadata.uid, reason, occasion)), None
            emit = partial(self.events.warn, resource, found.metadata, reason, message, occasion=occasion)
            if digest in previous:
                timer = previous.pop(digest)
            elif reason in delayed:
                timer = asyncio.get_running_loop().call_later(SETTLE_SECONDS, emit)
            else:
                emit()
            self._warned.setdefault(key, {})[digest] = timer
        _cancel_timers(previous)

    async def _write(self, key: str, found: ImportedObject, patch: dict[str, object]) -> None:
        resource, version = self._sources.reflectors[kind_of(key)].resource, found.metadata.resource_version
        with suppress(Conflict):  # the watch will deliver the new version and queue it again
            written = await self._api.patch(resource, found.metadata, {"status": patch}, of="status")
            if written.resource_version == version:
                return
        self._outdated[key] = version


def _cancel_timers(warnings: Mapping[int, asyncio.TimerHandle | None]) -> None:
    for timer in filter(None, warnings.values()):
        timer.cancel()
