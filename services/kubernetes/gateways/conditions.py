"""Computes the status of a Gateway API object or an Ingress from its row. No I/O."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.contracts.announcements import Condition
from cilia.contracts.gateways import CONTROLLER_NAME, GatewayObjectStatus, ParentStatus
from cilia.model.gateway.features import SUPPORTED_FEATURES
from cilia.model.gateway.resolution.ingress import HOST_CONFLICT
from services.kubernetes.gateways.manifests import Failure
from services.kubernetes.gateways.merging import Json
from services.kubernetes.gateways.ownership import GROUP, Reference
from services.kubernetes.imports.conditions import MAX_MESSAGE_LENGTH
from services.kubernetes.imports.gateways import HOST_ERROR

PROGRAMMED: Final = "Programmed"
MAX_ADDRESSES: Final = 16
_MAX_ENTRIES: Final = {"parents": 32, "ancestors": 16}
_WITH_LISTENERS: Final = ("Gateway", "ListenerSet")


def has_entries(kind: str) -> bool:
    """Return True if each controller has its own entries in the status of a kind."""
    return kind.endswith("Route") or kind == "BackendTLSPolicy"


def desired_status(kind: str, row: GatewayObjectStatus, current: Json, now: str) -> Json:
    """Return the status fields that Cilia writes. They keep the entries of other controllers."""
    builder = _Builder(row, current, now)
    if kind == "Ingress":
        has_conflict = any(each.reason == HOST_CONFLICT for each in row.conditions)
        ports = {"ports": [{"port": each, "protocol": "TCP", "error": HOST_ERROR} for each in (80, 443)]}
        addresses = [{"ip": each, **(ports if has_conflict else {})} for each in row.addresses]
        return {"loadBalancer": {"ingress": addresses} if addresses else None}
    if kind == "BackendTLSPolicy":
        return builder.entries("ancestors", "ancestorRef")
    if has_entries(kind):
        return builder.entries("parents", "parentRef")
    status: Json = {"conditions": builder.conditions(row.conditions, current)}
    if kind == "GatewayClass":
        status["supportedFeatures"] = [{"name": name} for name in SUPPORTED_FEATURES]
    if kind in _WITH_LISTENERS:
        status["listeners"] = builder.listeners()
    if kind == "Gateway":
        status["addresses"] = [{"type": "IPAddress", "value": each} for each in row.addresses[:MAX_ADDRESSES]]
        status["attachedListenerSets"] = row.attached_listener_sets
    return status


def is_written(desired: Json, current: Json) -> bool:
    """Return True if a status has the desired fields. An empty field equals a missing one."""
    return all((value or None) == (current.get(name) or None) for name, value in desired.items())


def rejected_row(
    kind: str, former: GatewayObjectStatus, parents: Sequence[Reference], reason: str, message: str
) -> GatewayObjectStatus:
    """Return the row of an object whose current version is not served."""
    types = ("Accepted", PROGRAMMED) if kind in _WITH_LISTENERS else ("Accepted",)
    conditions = tuple(Condition(each, status=False, reason=reason, message=message) for each in types)
    references = [json.dumps(each) for each in parents] or [each.reference for each in former.parents]
    entries = tuple(ParentStatus(each, conditions) for each in references)
    return GatewayObjectStatus(conditions=conditions, parents=entries, addresses=former.addresses)


def with_failure(row: GatewayObjectStatus, failure: Failure) -> GatewayObjectStatus:
    """Return the row of a Gateway or Ingress whose Service or pods Kubernetes does not create."""
    failed = Condition(PROGRAMMED, status=False, reason="NoResources", message=failure.message)
    conditions = tuple(
        failed if each.type == PROGRAMMED and (failure.affects_traffic or not each.status) else each
        for each in row.conditions
    )
    return replace(row, conditions=conditions, addresses=() if failure.is_conflict else row.addresses)


@dataclass(frozen=True, slots=True)
class _Builder:
    row: GatewayObjectStatus
    current: Json
    now: str

    def conditions(self, wanted: Sequence[Condition], holder: Json) -> list[Json]:
        """Return conditions in their present order. Types with a prefix belong to others."""
        types = {each.type for each in wanted}
        present = {each.get("type", ""): each for each in holder.get("conditions") or ()}
        found = {name: each for name, each in present.items() if name in types or "/" in name}
        for each in wanted:
            status, old = str(each.status), present.get(each.type, {})
            found[each.type] = {
                "type": each.type,
                "status": status,
                "reason": each.reason,
                "message": each.message[:MAX_MESSAGE_LENGTH],
                "observedGeneration": self.row.generation,
                "lastTransitionTime": (old.get("status") == status and old.get("lastTransitionTime")) or self.now,
            }
        return [*found.values()]

    def listeners(self) -> list[Json]:
        present = {each.get("name"): each for each in self.current.get("listeners") or ()}
        return [
            {
                "name": each.name,
                "supportedKinds": [{"group": GROUP, "kind": kind} for kind in each.supported_kinds],
                "attachedRoutes": each.attached_routes,
                "conditions": self.conditions(each.conditions, present.get(each.name, {})),
            }
            for each in self.row.listeners
        ]

    def entries(self, field: str, reference_field: str) -> Json:
        """Update entries in place, so that two controllers do not reorder them without end."""
        wanted = {_complete_reference(json.loads(each.reference)): each for each in self.row.parents}

        def take(reference: str, old: Json) -> Json:
            conditions = self.conditions(wanted.pop(reference).conditions, old)
            return {reference_field: json.loads(reference), "controllerName": CONTROLLER_NAME, "conditions": conditions}

        found = []
        for each in self.current.get(field) or ():
            if each.get("controllerName") != CONTROLLER_NAME:
                found.append(each)
            elif (reference := _complete_reference(each.get(reference_field, {}))) in wanted:
                found.append(take(reference, each))
        room = max(0, _MAX_ENTRIES[field] - len(found))
        return {field: found + [take(each, {}) for each in list(wanted)[:room]]}


def _complete_reference(reference: Json) -> str:
    return json.dumps({"group": GROUP, "kind": "Gateway", **reference}, sort_keys=True)
