"""Watches and writes the objects of one kind that belong to gateways, such as their Deployments."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import msgspec
from msgspec import Raw

from cilia.contracts.gateways import GATEWAY_ANNOTATION
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.writer import Writer
from services.kubernetes.gateways.manifests import ID_LABEL
from services.kubernetes.gateways.merging import Json, merge


def metadata_of(body: Json) -> Metadata:
    """Return the name and version of an object."""
    return msgspec.convert(body["metadata"], Metadata)


def gateway_of(body: Json) -> str:
    """Return the ID of the gateway that an object claims to belong to."""
    return str(body["metadata"].get("annotations", {}).get(GATEWAY_ANNOTATION, ""))


class ManagedKind(Reflector[Json]):
    """The objects of one kind, by gateway.

    Args:
        changed: Called with the ID of a gateway whose objects have changed.
        namespace: The gateways' namespace; empty for a kind that is in the users' namespaces.
    """

    def __init__(self, api: Writer, resource: Resource, changed: Callable[[str], None], namespace: str = "") -> None:
        super().__init__(api.client, resource, self._read_own, only=f"{namespace}/", labels=ID_LABEL)
        self._api, self._changed, self._namespace = api, changed, namespace
        self._keys: dict[str, set[str]] = {}
        self._written: dict[str, tuple[Json, tuple[str, ...]]] = {}
        """The last manifest of each object, with the versions before and after its write. The
        object may still differ, because the API server and webhooks rewrite values.
        """

    def _read_own(self, text: Raw) -> Json | None:
        body = msgspec.json.decode(text, type=Json)
        body["metadata"].pop("managedFields", None)
        about, gateway = metadata_of(body), gateway_of(body)
        # A user's copy of a Service has the labels too, but another name.
        is_own = about.namespace == self._namespace if self._namespace else about.key.partition(".")[0] == gateway
        return body if gateway and is_own else None

    def put(self, key: str, found: Json | None) -> None:
        """Store or remove an object."""
        if before := self.objects.get(key):
            self._keys[gateway := gateway_of(before)].discard(key)
            if not self._keys[gateway]:
                del self._keys[gateway]
            self._changed(gateway)
        if found:
            self._keys.setdefault(gateway_of(found), set()).add(key)
            self._changed(gateway_of(found))
        else:
            self._written.pop(key, None)
        super().put(key, found)

    def of(self, gateway: str) -> list[Json]:
        """Return the objects of a gateway, sorted by name."""
        return [self.objects[key] for key in sorted(self._keys.get(gateway, ()))]

    async def fetch(self, key: str) -> Json | None:
        """Return an object, even if it lacks Cilia's label or the watch has not delivered it."""
        return self.objects.get(key) or await self._client.find(Request("GET", self.resource.path(key)), key, Json)

    async def sync(self, gateway: str, manifests: Iterable[Json]) -> None:
        """Create or update these objects of a gateway, and delete its others."""
        wanted = {metadata_of(each).key: each for each in manifests}
        for key, each in wanted.items():
            await self.apply(await self.fetch(key), each)
        await self.prune(gateway, wanted)

    async def apply(self, actual: Json | None, desired: Json) -> None:
        """Create an object, or update it if it differs."""
        about = metadata_of(actual or desired)
        manifest, versions = self._written.get(about.key, ({}, ()))
        if actual is None:
            written = await self._api.create(self.resource, merge({}, desired), about.namespace)
        elif (manifest == desired and about.resource_version in versions) or (body := merge(actual, desired)) == actual:
            return
        else:
            written = await self._api.replace(self.resource, about.key, body)
        self._written[about.key] = desired, (about.resource_version, written.resource_version)

    async def prune(self, gateway: str, kept: Collection[str] = ()) -> None:
        """Delete the objects of a gateway, except those with the given keys."""
        for each in self.of(gateway):
            if (about := metadata_of(each)).key not in kept and "deletionTimestamp" not in each["metadata"]:
                with suppress(NotFound):  # Kubernetes' collector was faster
                    await self._api.delete(self.resource, about)
