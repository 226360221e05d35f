"""Handles what all Kubernetes-style objects share: lists, metadata and the stored JSON form."""

import json
import re
from collections.abc import Container, Iterator
from typing import Final

from cilia.contracts.names import LABEL_IN_WORDS, SUBDOMAIN_IN_WORDS, is_label, is_subdomain
from cilia.manifests.documents import Field, Mapping, Value
from cilia.manifests.errors import BadPolicy

MAX_CHARACTERS: Final = 1 << 19
"""Maximum number of characters of one object as JSON. It is stored and published in that form."""
_SURROGATE_RE: Final = re.compile(r"[\ud800-\udfff]")
_METADATA: Final = (
    "name",
    "namespace",
    "labels",
    "annotations",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "finalizers",
    "generateName",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
)


def check_namespace(namespace: str, source: str) -> None:
    """Reject a request's namespace if it is not a valid name."""
    if not is_label(namespace):
        reason = f"is not a valid namespace: {LABEL_IN_WORDS}"
        raise BadPolicy(source=source or "the request", path="namespace", value=namespace, reason=reason)


def list_objects(document: Field, kinds: Container[str]) -> Iterator[Field]:
    """Yield the objects of a document: itself, or the items of a List.

    Raises:
        BadPolicy: It has no kind.
    """
    body = document.mapping()
    kind = body.require("kind")
    if kind.text() != "List" and not (kind.text().removesuffix("List") in kinds and kind.text().endswith("List")):
        yield document
        return
    body.only("apiVersion", "kind", "items", "metadata")
    yield from body.require("items").items()


def name_field(at: Field) -> Field:
    """Return an object's name field, where errors about the entire object are reported."""
    return at.mapping().require("metadata").mapping().require("name")


def read_name(body: Mapping, default_namespace: str) -> tuple[str, str]:
    """Validate an object's metadata. Return its name and namespace, and add them to later errors.

    Args:
        default_namespace: Empty for a cluster-wide kind. Its namespace is ignored, as in
            Kubernetes, because kustomize adds one to every custom resource.
    """
    fields = body.require("metadata").mapping().only(*_METADATA)
    name, namespace = fields.require("name"), default_namespace
    if not is_subdomain(name.text()) and not name.document.is_stored:
        name.refuse(f"is not a valid name: {SUBDOMAIN_IN_WORDS}")
    for texts in (fields.get("labels"), fields.get("annotations")):
        for _, item in texts.mapping() if texts is not None else ():
            item.text()
    if (given := fields.get("namespace")) is not None and given.text():
        if not default_namespace:
            given.warn(f"has no effect, because a {body.require('kind').text()} applies to the whole cluster")
        elif is_label(given.text()) or given.document.is_stored:
            namespace = given.text()
        else:
            given.refuse(f"is not a valid namespace: {LABEL_IN_WORDS}")
    body.at.document.name = f"{namespace}/{name.text()}" if namespace else name.text()
    return name.text(), namespace


def write_object(at: Field, namespace: str, *, keeps_status: bool = False, keeps_age: bool = False) -> str:
    """Return an object as canonical JSON, without the fields that an API server adds.

    Raises:
        BadPolicy: The object is too big to store, or contains invalid Unicode.
    """
    body = dict(at.value) if isinstance(at.value, dict) else {}
    if not keeps_status:
        body.pop("status", None)
    metadata = body.get("metadata")
    kept: dict[str, Value] = {}
    if isinstance(metadata, dict):
        keys = ("name", "labels", "annotations", *(("generation", "creationTimestamp") if keeps_age else ()))
        kept = {key: metadata[key] for key in keys if metadata.get(key) is not None}
    if namespace:
        kept["namespace"] = namespace
    text = write_json(body | {"metadata": kept})
    if len(text) > MAX_CHARACTERS and not at.document.is_stored:
        name_field(at).refuse(f"the object has {len(text):,} characters; at most {MAX_CHARACTERS:,} are allowed")
    if not text.isascii() and _SURROGATE_RE.search(text):
        name_field(at).refuse("the object contains invalid Unicode (a lone surrogate)")
    return text


def write_json(body: object) -> str:
    """Return canonical JSON: equal values give the same text."""
    return json.dumps(body, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
