"""Decides which of the gateway objects in an application's files are meant for Cilia. No I/O.

An object is foreign only if the input proves it, because its class or parent may be applied later.
The objects may be invalid.
"""

import re
from collections.abc import Mapping
from typing import Final

from cilia.contracts.kinds import KINDS, kind_of
from cilia.manifests.documents import Document, Field, Value
from cilia.manifests.shared_kinds import find_value, ingress_class_of

PARENT_KINDS: Final = ("GatewayClass", "IngressClass", "Gateway", "ListenerSet")
_ATTACHED: Final = (*PARENT_KINDS, "Ingress", "Route")
"""Endings of the kinds that serve nothing without a class or a parent of Cilia."""
_OWN_NAME: Final = re.compile("cilium|cilia")
_IS_DEFAULT: Final = "ingressclass.kubernetes.io/is-default-class"


def key_of(body: Value, namespace: str) -> str:
    """Return the key under which an object would be stored."""
    kind = str(find_value(body, "kind"))
    is_global = kind in KINDS and not KINDS[kind].is_namespaced
    place = "" if is_global else find_value(body, "metadata", "namespace") or namespace
    return f"{kind}/{place}/{find_value(body, 'metadata', 'name')}"


def find_foreign(given: Mapping[str, Value]) -> set[str]:
    """Return the keys of other controllers' classes, and of the objects that lead only to those."""
    foreign = set[str]()
    for kinds in (*((each,) for each in PARENT_KINDS), KINDS):
        for key, body in given.items():
            if kind_of(key) in kinds and _is_foreign(key, body, foreign):
                foreign.add(key)
    return foreign


def _is_foreign(key: str, body: Value, foreign: set[str]) -> bool:
    if name := _find_class(key, body):
        is_class = kind_of(key).endswith("Class")
        return not _OWN_NAME.search(name) if is_class else f"{kind_of(key)}Class//{name}" in foreign
    parents = _find_parents(key, body)
    return bool(parents) and all(each in foreign or kind_of(each) == "Service" for each in parents)


def find_unattached(given: Mapping[str, Value], stored: Mapping[str, Value]) -> set[str]:
    """Return the keys of the given objects that need a class of Cilia, and lead to none so far.

    Beside a Gateway of Cilia, a route whose parent is unknown is left out: that is likely a typo.
    """
    known, own = {**stored, **given}, set[str]()
    defaults = {
        key for key, body in known.items() if find_value(body, "metadata", "annotations", _IS_DEFAULT) == "true"
    }
    for kinds in (*((each,) for each in PARENT_KINDS), {*map(kind_of, given)}):
        has_gateway = any(kind_of(key) == "Gateway" for key in own & given.keys())
        for key, body in known.items():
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
    return {key for key in given.keys() - own if kind_of(key).endswith(_ATTACHED)}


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
        if isinstance(each, dict)
    }
