"""Handles the kinds that Cilia shares with other software, such as Ingress and ConfigMap."""

import re
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

from cilia.contracts.kinds import KINDS
from cilia.manifests.documents import Field, Value

CA_KEY: Final = "ca.crt"
NAMESPACE_ANNOTATION: Final = "cilia.io/gateway-labels"


def find_value(value: Value, *path: str) -> Value:
    """Return a nested value of an object that may be invalid, or None."""
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def ingress_class_of(at: Field) -> str:
    """Return the class that an Ingress names. The annotation wins, as in Cilium."""
    annotation = find_value(at.value, "metadata", "annotations", "kubernetes.io/ingress.class")
    return str(annotation or find_value(at.value, "spec", "ingressClassName") or "")


def describe_unrelated(at: Field) -> str:
    """Describe an object of a shared kind that is not meant for Cilia, or return ``""``."""
    kind, version = KINDS.get(str(find_value(at.value, "kind"))), str(find_value(at.value, "apiVersion") or "")
    if kind is None or not kind.feature or kind.name == "BackendTLSPolicy":  # without it, TLS is off
        return ""
    if kind.name == "ConfigMap" and find_value(at.value, "data", CA_KEY) is None:
        return f"ConfigMap without {CA_KEY}"
    if kind.name == "Namespace" and find_value(at.value, "metadata", "annotations", NAMESPACE_ANNOTATION) != "true":
        return f'Namespace without the annotation {NAMESPACE_ANNOTATION}="true"'
    if kind.name == "Ingress" and not re.search("cilium|cilia|^$", ingress_class_of(at)):
        return f"Ingress of the class {ingress_class_of(at)!r}"
    is_typo = kind.feature == "gateway" and get_close_matches(version, kind.versions, 1, 0.85)
    return f"{kind.name} of {version!r}" if version and version not in kind.versions and not is_typo else ""


def is_misspelt(at: Field, kinds: Collection[str]) -> bool:
    """Return True if an object of Gateway API has a kind that is nearly one of ``kinds``."""
    if not str(find_value(at.value, "apiVersion")).startswith("gateway.networking.k8s.io/"):
        return False
    return bool(get_close_matches(str(find_value(at.value, "kind")).lower(), map(str.lower, kinds), 1, 0.92))


def stored_part(at: Field) -> Field:
    """Return an object without the contents that belong to other software."""
    if not isinstance(at.value, dict) or at.value["kind"] not in ("ConfigMap", "Namespace"):
        return at
    metadata = {key: find_value(at.value, "metadata", key) for key in ("name", "labels")}
    body: dict[str, Value] = {"apiVersion": "v1", "kind": at.value["kind"], "metadata": metadata}
    if at.value["kind"] == "Namespace":
        metadata["annotations"] = {NAMESPACE_ANNOTATION: "true"}
    elif (authorities := find_value(at.value, "data", CA_KEY)) is not None:
        body["data"] = {CA_KEY: authorities}
    return Field(at.document, at.path, body)
