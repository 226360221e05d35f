"""Watches Gateway API objects and Ingresses, and the Namespaces and ConfigMaps that they need."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from cilia.contracts.kinds import KINDS, Kind
from cilia.manifests.objects import MAX_CHARACTERS, write_json
from cilia.manifests.shared_kinds import find_value
from services.kubernetes.api.client import Client
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import CONFIG_MAPS, NAMESPACES, Resource
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.imports.objects import FullMetadata, ImportedObject, Rank, write_document
from services.kubernetes.watches import Watches

GATEWAY_KINDS: Final = {name: kind for name, kind in KINDS.items() if kind.feature}
TLS_POLICY: Final = "BackendTLSPolicy"
ROUTE_KINDS: Final = tuple(name for name in GATEWAY_KINDS if name.endswith("Route"))
HOST_ERROR: Final = "cilia.io/HostConflict"
"""The error of the ports in the status of an Ingress that lacks one of its hosts."""
KEPT_IF_INVALID: Final = ("GatewayClass", "IngressClass", "CiliumGatewayClassConfig", "Gateway", TLS_POLICY)
"""Kinds that a refusal does not remove, because other objects would stop working or lose TLS."""
TRUST_KINDS: Final = ("BackendTLSPolicy", "ConfigMap", "ReferenceGrant")
"""Kinds whose refusal ``cilia status`` reports, because no status of their own may show it."""
_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"


class _Metadata(FullMetadata, frozen=True):
    creation_timestamp: str | None = None


class _Authorities(Part, frozen=True, omit_defaults=True):
    certificates: str | None = msgspec.field(default=None, name="ca.crt")


class _Object(Part, frozen=True):
    metadata: _Metadata
    api_version: str = ""
    spec: object = None
    status: object = None
    data: _Authorities | None = None


_DECODER: Final = msgspec.json.Decoder(_Object)


def watch_gateway_kinds(watches: Watches, config: GatewaysConfig) -> dict[str, Reflector[ImportedObject]]:
    """Create the reflectors of the enabled kinds."""
    found: dict[str, Reflector[ImportedObject]] = {}
    client = watches.client
    for name, kind in GATEWAY_KINDS.items():
        versions, read = [Resource(each, name, kind.plural) for each in kind.versions], partial(read_object, kind)
        if kind.feature == "ingress" and config.ingress:
            found[name] = watches.watch(versions[0], read)
        elif kind.feature == "gateway" and kind.group and config.gateway_api:
            found[name] = watches.add(OptionalReflector(client, versions, read))
    if config.gateway_api:
        namespaces = Reflector(client, NAMESPACES, _read_namespace, metadata_only=True)
        found[NAMESPACES.kind] = watches.add(namespaces, name="NamespaceLabels")
        found[CONFIG_MAPS.kind] = watches.add(_ConfigMaps(client, (found["Gateway"], found["BackendTLSPolicy"])))
    return found


def read_object(kind: Kind, text: Raw | bytes | str) -> ImportedObject:
    """Read an object of Gateway API, an Ingress or an IngressClass."""
    found = _DECODER.decode(text)
    about = found.metadata
    metadata = {
        "name": about.name,
        "namespace": about.namespace,
        "generation": about.generation,
        "creationTimestamp": about.creation_timestamp,
        "labels": about.labels,
        "annotations": {key: value for key, value in about.annotations.items() if key != _LAST_APPLIED},
    }
    document = {
        "apiVersion": found.api_version or kind.versions[0],
        "kind": kind.name,
        "metadata": {name: value for name, value in metadata.items() if value},
        "spec": found.spec or {},
    }
    status, rank, created = msgspec.json.encode(found.status or {}), Rank.USUAL, ""
    if kind.name == "Ingress":
        is_served = b'"ingress"' in status and HOST_ERROR.encode() not in status
        rank, created = Rank.USUAL if is_served else Rank.CONTENDER, about.creation_timestamp or ""
    elif kind.name == TLS_POLICY:
        rank = Rank.TRUST
    return ImportedObject(about.without_labels, write_json(document), rank=rank, status_json=status, created=created)


def without_validation(document: str) -> str:
    """Return an invalid BackendTLSPolicy for the same Services, which then get no requests."""
    body = json.loads(document)
    metadata = {key: value for key, value in body["metadata"].items() if key not in ("labels", "annotations")}
    targets = find_value(body, "spec", "targetRefs")
    spec = {"targetRefs": targets} if len(write_json(targets)) < MAX_CHARACTERS // 2 else {}
    return write_json(body | {"metadata": metadata, "spec": spec})


def _read_namespace(text: Raw) -> ImportedObject:
    about = _DECODER.decode(text).metadata
    return ImportedObject(Metadata(about.name, uid=about.uid), write_document(NAMESPACES, about, about.labels, {}))


def _read_config_map(text: Raw) -> ImportedObject:
    found = _DECODER.decode(text)
    about = Metadata(found.metadata.name, found.metadata.namespace, found.metadata.uid)
    return ImportedObject(about, write_document(CONFIG_MAPS, about, {}, {}, data=found.data or {}))


class _ConfigMaps(Reflector[ImportedObject]):
    """Caches ``ca.crt`` of each ConfigMap. Only those that an object refers to have a document."""

    def __init__(self, client: Client, referrers: Sequence[Reflector[ImportedObject]]) -> None:
        super().__init__(client, CONFIG_MAPS, _read_config_map)
        self._referrers = referrers
        self._whole: dict[str, ImportedObject] = {}
        self._references: dict[tuple[str, str], set[str]] = {}
        self._uses = Counter[str]()

    async def run(self) -> None:
        with ExitStack() as stack:
            for each in self._referrers:
                await each.complete.wait()
                stack.enter_context(each.subscribe(partial(self._count_references, each)))
            await super().run()

    def put(self, key: str, found: ImportedObject | None) -> None:
        self._whole.pop(key, None)
        if found:
            self._whole[key] = found
        super().put(key, replace(found, document="") if found and not self._uses[key] else found)

    def _count_references(self, referrer: Reflector[ImportedObject], key: str) -> None:
        found, place = referrer.objects.get(key), (referrer.resource.kind, key)
        before = self._references.pop(place, set())
        after = set(_find_config_maps(json.loads(found.document)["spec"], found.metadata.namespace) if found else ())
        if after:
            self._references[place] = after
        for name in before ^ after:
            self._uses[name] += 1 if name in after else -1
            if not self._uses[name]:
                del self._uses[name]
            self.put(name, self._whole.get(name))


def _find_config_maps(value: object, namespace: str) -> Iterator[str]:
    if isinstance(value, dict) and value.get("kind") == CONFIG_MAPS.kind:
        yield f"{value.get('namespace') or namespace}/{value.get('name')}"
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _find_config_maps(each, namespace)
