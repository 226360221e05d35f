"""Decides which of the gateway objects in an application's files are meant for Cilia. No I/O.

The objects may be invalid, because those of other controllers are never validated.
"""

import re
from collections.abc import Mapping
from typing import Final

from cilia.contracts.kinds import KINDS, kind_of
from cilia.manifests.documents import Document, Field, Value
from cilia.manifests.shared_kinds import find_value, ingress_class_of

PARENT_KINDS: Final = ("GatewayClass", "IngressClass", "Gateway", "ListenerSet")
_SUPPORTING: Final = ("ConfigMap", "ReferenceGrant", "BackendTLSPolicy", "CiliumGatewayClassConfig")
_OWN_NAME: Final = re.compile("cilium|cilia")
_IS_DEFAULT: Final = "ingressclass.kubernetes.io/is-default-class"


def key_of(body: Value, namespace: str) -> str:
    """Return the key under which an object would be stored."""
    kind = str(find_value(body, "kind"))
    is_global = kind in KINDS and not KINDS[kind].is_namespaced
    place = "" if is_global else find_value(body, "metadata", "namespace") or namespace
    return f"{kind}/{place}/{find_value(body, 'metadata', 'name')}"


def choose_own(given: Mapping[str, Value], stored: Mapping[str, Value]) -> set[str]:
    """Return the keys of the given objects that are stored already, or lead to a class of Cilia.

    Beside a Gateway of Cilia, a route whose parent is unknown counts too: that is likely a typo.
    """
    known, own = {**stored, **given}, set(stored)
    defaults = {
        key for key, body in known.items() if find_value(body, "metadata", "annotations", _IS_DEFAULT) == "true"
    }
    for kinds in (*((each,) for each in PARENT_KINDS), {*map(kind_of, given)}):
        has_gateway = any(kind_of(key) == "Gateway" for key in own & given.keys())
        for key, body in given.items():
            if kind_of(key) in kinds:
                name, parents = _find_class(key, body), _find_parents(key, body)
                owners = (
                    {f"{kind_of(key)}Class//{name}"} if name else defaults if kind_of(key) == "Ingress" else parents
                )
                if (
                    _OWN_NAME.search(name)
                    or own & owners
                    or (has_gateway and any(each not in known for each in parents))
                ):
                    own.add(key)
    return {key for key in given if key in own or kind_of(key) == "Namespace" or (own and kind_of(key) in _SUPPORTING)}


def _find_class(key: str, body: Value) -> str:
    """Return an object's class, or a class's controller."""
    if kind_of(key) == "Ingress":
        return ingress_class_of(Field(Document(""), "", body))
    names = (find_value(body, "spec", each) for each in ("gatewayClassName", "controllerName", "controller"))
    return next((str(each) for each in names if each), "")


def _find_parents(key: str, body: Value) -> set[str]:
    found = find_value(body, "spec", "parentRefs") or find_value(body, "spec", "parentRef")
    return {
        f"{each.get('kind') or 'Gateway'}/{each.get('namespace') or key.split('/')[1]}/{each.get('name')}"
        for each in (found if isinstance(found, list) else [found])
        if isinstance(each, dict) and each.get("kind") != "Service"
    }
