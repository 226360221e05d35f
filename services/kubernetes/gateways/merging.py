"""Merges a manifest into an existing object in three ways, as ``kubectl apply`` does. No I/O.

Fields that the API server or other controllers have added stay. Server-side apply cannot replace
this module: it never removes a field that another field manager has written, such as a port of a
Service that Cilium has created, or that Cilia has written with PUT.
"""

import json
from typing import Any

from cilia.manifests.objects import write_json
from services.kubernetes.imports.services import APPLIED

Json = dict[str, Any]


def merge(actual: Json, desired: Json) -> Json:
    """Return ``actual`` with the desired fields, and without those that are no longer desired."""
    if "spec" not in desired:  # an EndpointSlice, whose lists are too long to record
        return actual | desired | {"metadata": _merge(actual.get("metadata"), None, desired["metadata"])}
    applied = _read_applied(actual)
    merged: Json = _merge(actual, applied, desired)
    spec, present = merged["spec"], actual.get("spec", {})
    if "replicas" in present and _mapping(applied.get("spec")).get("replicas") == desired["spec"].get("replicas"):
        spec["replicas"] = present["replicas"]  # a user or an autoscaler may have scaled it
    if spec.get("type") in ("NodePort", "LoadBalancer"):
        held = {
            _port_of(each): {"nodePort": each["nodePort"]} for each in present.get("ports", ()) if "nodePort" in each
        }
        spec["ports"] = [held.get(_port_of(each), {}) | each for each in spec["ports"]]
    merged["metadata"]["annotations"][APPLIED] = write_json(desired)
    return merged


def _port_of(port: Json) -> tuple[int, str]:
    return port["port"], port.get("protocol", "TCP")


def _read_applied(actual: Json) -> Json:
    try:
        return _mapping(json.loads(actual["metadata"]["annotations"][APPLIED]))
    except (KeyError, ValueError, RecursionError):
        return {}


def _mapping(value: object) -> Json:
    return value if isinstance(value, dict) else {}


def _merge(actual: object, applied: object, desired: object) -> Any:
    if not isinstance(desired, dict):
        return actual if applied == desired and _contains(actual, desired) else desired
    present, before = _mapping(actual), _mapping(applied)
    kept = {name: value for name, value in present.items() if name not in before and name not in desired}
    return kept | {
        name: _merge(present.get(name), before.get(name), value) for name, value in desired.items() if value is not None
    }


def _contains(actual: object, desired: object) -> bool:
    if isinstance(desired, dict):
        return all(_contains(_mapping(actual).get(name), value) for name, value in desired.items())
    if isinstance(desired, list) and isinstance(actual, list):
        return len(actual) == len(desired) and all(map(_contains, actual, desired))
    return actual == desired
