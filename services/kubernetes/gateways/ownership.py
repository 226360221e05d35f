"""Decides from the API server's objects alone which of them belong to Cilia's classes. No I/O.

The loadbalancer's tables cannot tell that for an object that is refused or not imported yet.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from cilia.contracts.gateways import CONTROLLER_NAME
from cilia.contracts.kinds import KINDS, kind_of
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER
from services.kubernetes.api.objects import Part
from services.kubernetes.imports.objects import FullMetadata, ImportedObject

GROUP: Final = KINDS["Gateway"].group
DEFAULT_CLASS: Final = "ingressclass.kubernetes.io/is-default-class"

Lookup = Callable[[str], ImportedObject | None]
Reference = dict[str, str | int]


class _Spec(Part, frozen=True):
    controller_name: str = ""
    controller: str = ""
    gateway_class_name: str = ""
    ingress_class_name: str = ""
    parent_ref: Reference | None = None
    parent_refs: tuple[Reference, ...] = ()


class _Object(Part, frozen=True):
    metadata: FullMetadata = FullMetadata()
    spec: _Spec = _Spec()


def is_ours(get: Lookup, key: str) -> bool:
    """Return True if a class, a Gateway, a ListenerSet, a route or an Ingress belongs to Cilia."""
    found = _read(get(key))
    if not found.metadata.name:
        return False
    match kind_of(key):
        case "GatewayClass":
            return found.spec.controller_name == CONTROLLER_NAME
        case "IngressClass":
            return found.spec.controller == INGRESS_CONTROLLER
        case "Gateway":
            return is_ours(get, f"GatewayClass//{found.spec.gateway_class_name}")
        case "ListenerSet":
            parent = _parent_key(found.spec.parent_ref or {}, found.metadata.namespace)
            return kind_of(parent) == "Gateway" and is_ours(get, parent)
        case "Ingress":
            name = found.spec.ingress_class_name or found.metadata.annotations.get("kubernetes.io/ingress.class")
            chosen = f"IngressClass//{name or CLASS_NAME}"
            is_default = _read(get(chosen)).metadata.annotations.get(DEFAULT_CLASS) == "true"
            return bool(name or is_default) and is_ours(get, chosen)
    return bool(own_parents(get, key))


def own_parents(get: Lookup, key: str) -> list[Reference]:
    """Return the parent references of a route that lead to Cilia."""
    found = _read(get(key))
    return [each for each in found.spec.parent_refs if is_ours(get, _parent_key(each, found.metadata.namespace))]


def _parent_key(reference: Reference, namespace: str) -> str:
    kind = reference.get("kind", "Gateway")
    if reference.get("group", GROUP) != GROUP or kind not in ("Gateway", "ListenerSet"):
        return ""
    return f"{kind}/{reference.get('namespace', namespace)}/{reference.get('name')}"


def _read(found: ImportedObject | None) -> _Object:
    try:
        return msgspec.json.decode(found.document, type=_Object) if found else _Object()
    except msgspec.DecodeError:
        return _Object()
