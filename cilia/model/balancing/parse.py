"""Parses the loadbalancer component's objects from YAML or JSON, including kubectl's output."""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.kinds import kinds_of
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.services import NODE_CLASS
from cilia.manifests.documents import Field
from cilia.manifests.formats import load_format
from cilia.manifests.objects import check_namespace, list_objects, name_field, read_name, write_object
from cilia.manifests.shared_kinds import stored_part
from cilia.manifests.texts import read_documents

KINDS: Final = kinds_of("loadbalancer")
FORMATS: Final = {name: load_format(kind) for name, kind in KINDS.items()}


def parse_objects(
    text: str,
    source: str = "",
    namespace: str = "default",
    *,
    is_imported: bool = False,
    warn: Callable[[str], None] = lambda _: None,
) -> list[ServiceObject]:
    """Parse one or more YAML or JSON documents. Each is an object or a List of objects.

    Args:
        source: Origin of the text, for messages.
        namespace: Namespace for objects that do not specify one.
        is_imported: The objects come from the Kubernetes API server.
        warn: Receives a warning for each field that has no effect and is not stored.

    Raises:
        BadPolicy: An object is invalid or is defined twice. Nothing should be applied.
    """
    check_namespace(namespace, source)
    parsed: dict[str, ServiceObject] = {}
    for document in read_documents(text, source or "services"):
        document.document.is_imported = is_imported
        for at in list_objects(document, KINDS):
            found = parse_object(at, namespace)
            if parsed.setdefault(found.spec.key, found) is not found:
                name_field(at).refuse(f"{display_key(found.spec.key)} is defined twice in the input")
        for warning in document.document.warnings:
            warn(warning)
    return list(parsed.values())


def parse_object(at: Field, default_namespace: str) -> ServiceObject:
    """Parse one object. Parsing the returned ``document`` again gives the same object.

    Raises:
        BadPolicy: The object is invalid.
    """
    at.document.name = ""
    body = at.mapping()
    kind = KINDS[body.require("kind").one_of(tuple(KINDS))]
    body.require("apiVersion").one_of(sorted(kind.versions))
    spec = FORMATS[kind.name].read(body, *read_name(body, default_namespace if kind.is_namespaced else ""))
    spec = replace(spec, is_imported=at.document.is_imported)
    keeps_status = isinstance(spec, ServiceSpec) and spec.balancer_class not in ("", NODE_CLASS)
    is_admitted = bool(kind.feature) and (at.document.is_imported or at.document.is_stored)
    kept = at if is_admitted else stored_part(at)
    document = write_object(kept, spec.namespace, keeps_status=keeps_status, keeps_age=is_admitted)
    return ServiceObject(spec, document)
