"""Writes the status and Events of Gateway API objects and Ingresses."""

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateways import GatewayObjectStatus
from cilia.contracts.kinds import KINDS, kind_of
from services.kubernetes.api.errors import Conflict, Rejected
from services.kubernetes.api.writer import Writer
from services.kubernetes.events import Events
from services.kubernetes.gateways.conditions import desired_status, has_entries, is_written, rejected_row, with_failure
from services.kubernetes.gateways.manifests import Failure
from services.kubernetes.gateways.merging import Json
from services.kubernetes.gateways.ownership import is_ours, own_parents
from services.kubernetes.imports.gateways import TLS_POLICY
from services.kubernetes.imports.objects import ImportedObject
from services.kubernetes.imports.subsystem import Imports
from services.kubernetes.workqueue import WorkQueue

MAX_CONCURRENT_WRITES: Final = 16
SPACING_SECONDS: Final = 0.5
"""Minimum time between two writes of one object's status."""
WITHDRAWAL_SECONDS: Final = 2.0
"""How long an object must lack a row before its status is removed, as the row may be on its way."""
_NO_ROW: Final = GatewayObjectStatus()


@dataclass(slots=True)
class _Progress:
    """What this leader has done for an object."""

    uid: str
    row: GatewayObjectStatus | None = None
    """The row that the status last showed."""
    versions: tuple[str, ...] = ()
    """Resource versions before and after the last write. An older CRD drops unknown fields, so the
    status that was written may still differ from the desired one.
    """
    next_write: float = 0.0
    withdrawal: float = 0.0
    events: frozenset[tuple[str, str]] = frozenset()


class GatewayStatusWriter:
    """Copies the table ``gatewaystatus`` to the objects.

    Attributes:
        queue: The keys of the objects to reconcile.
        events: The Event queue, whose loop must be run too.
    """

    def __init__(
        self, api: Writer, *, imports: Imports, rows: Mapping[str, GatewayObjectStatus], failures: Mapping[str, Failure]
    ) -> None:
        self.queue = WorkQueue("the status of", self._reconcile, max_delay_seconds=30.0)
        self.events = Events(api)
        self._api, self._imports, self._sources = api, imports, imports.sources
        self._rows, self._failures = rows, failures
        self._progress: dict[str, _Progress] = {}
        self._clock = asyncio.get_running_loop().time

    async def _reconcile(self, key: str) -> bool:
        found, progress = self._sources.get(key), self._progress.pop(key, None)
        if not found or not found.document:
            return True
        if not progress or progress.uid != found.metadata.uid:
            progress = _Progress(found.metadata.uid)
        self._progress[key] = progress
        row = self._choose_row(key, found, progress)
        if row and KINDS[kind_of(key)].status:
            await self._write(key, found, replace(row, generation=found.metadata.generation), progress)
        return True

    def _choose_row(self, key: str, found: ImportedObject, progress: _Progress) -> GatewayObjectStatus | None:
        """Queue an object's Events, and return the row to show. None leaves the status alone."""
        kind, row, get = kind_of(key), self._rows.get(key), self._sources.get
        refusal = self._imports.refusal_of(key)
        if refusal and (row or is_ours(get, key)):
            effect = (
                "its Services get no requests" if kind == TLS_POLICY else "the last accepted version is still in use"
            )
            message = f"{refusal}; {effect}" if row else refusal
            self._warn(key, found, progress, {"Refused": message})
            reason = "UnsupportedValue" if kind.endswith("Route") else "Invalid"
            return rejected_row(kind, row or _NO_ROW, own_parents(get, key), reason, message)
        if not (refusal or self._imports.is_stored(key)):
            return None
        if row is None:
            return self._withdraw(key, found, progress)
        progress.withdrawal = 0.0
        if row.generation != found.metadata.generation:
            return None
        gateways = row.gateways if kind in ("Gateway", "Ingress") else ()
        failure = next(filter(None, map(self._failures.get, gateways)), None)
        problems = [each.message for each in row.conditions if each.is_problem and each.type != "Programmed"]
        warnings = {
            "PartlyServed": "; ".join(row.warnings),
            "NotServed": "; ".join(problems) if kind == "Ingress" else "",
            "NoResources": failure.message if failure else "",
        }
        self._warn(key, found, progress, warnings)
        return with_failure(row, failure) if failure else row

    def _withdraw(self, key: str, found: ImportedObject, progress: _Progress) -> GatewayObjectStatus | None:
        """Return the row that removes Cilia's status, unless another controller has replaced it."""
        kind, current = kind_of(key), json.loads(found.status_json)
        if has_entries(kind):
            is_shown = not is_written(desired_status(kind, _NO_ROW, current, ""), current)
        else:
            field = "loadBalancer" if kind == "Ingress" else "conditions"
            shown = progress.row and desired_status(kind, progress.row, current, "")[field]
            is_shown = bool(shown) and shown == current.get(field)
        if not is_shown:
            return None
        progress.withdrawal = progress.withdrawal or self._clock() + WITHDRAWAL_SECONDS
        if self._clock() < progress.withdrawal:
            self.queue.add_at(progress.withdrawal, key)
            return None
        return rejected_row(kind, _NO_ROW, (), "Pending", "it no longer belongs to a class of Cilia")

    def _warn(self, key: str, found: ImportedObject, progress: _Progress, warnings: Mapping[str, str]) -> None:
        resource, about = self._sources.reflectors[kind_of(key)].resource, found.metadata
        events = frozenset(each for each in warnings.items() if each[1])
        for reason, message in events - progress.events:
            self.events.warn(resource, about, reason, message, occasion=(about.generation, message))
        progress.events = events

    async def _write(self, key: str, found: ImportedObject, row: GatewayObjectStatus, progress: _Progress) -> None:
        version = found.metadata.resource_version
        if row == progress.row and version in progress.versions:
            return
        if self._clock() < progress.next_write:
            self.queue.add_at(progress.next_write, key)
            return
        current = json.loads(found.status_json)
        desired = desired_status(kind_of(key), row, current, datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
        if is_written(desired, current):
            progress.row, progress.versions = row, (version,)
            return
        with suppress(Conflict):  # the watch will deliver the new version and queue it again
            written = await self._patch(key, found, desired)
            progress.row, progress.versions = row, (version, written)
            progress.next_write = self._clock() + SPACING_SECONDS

    async def _patch(self, key: str, found: ImportedObject, status: Json) -> str:
        resource = self._sources.reflectors[kind_of(key)].resource
        try:
            return (await self._api.patch(resource, found.metadata, {"status": status}, of="status")).resource_version
        except Rejected as error:
            if error.status.code != HTTPStatus.UNPROCESSABLE_ENTITY or not status.get("supportedFeatures"):
                raise
        # Experimental CRDs before Gateway API 1.2 have another type for this field.
        return await self._patch(key, found, status | {"supportedFeatures": None})
