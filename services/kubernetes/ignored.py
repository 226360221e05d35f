"""Finds the objects that Cilia does not read, of ``cilium.io`` and of replaced policy kinds.

Only the leader searches, once a minute. It lists a few names of each kind, so the cost does not
depend on the number of nodes or objects.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from cilia.contracts.kinds import REPLACED_KINDS
from cilia.contracts.migration import CILIUM_STATE_KINDS, TETRAGON_KINDS
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import NotFound, Rejected
from services.kubernetes.api.objects import ListMetadata, Object, Part
from services.kubernetes.api.reflector import METADATA_ONLY
from services.kubernetes.api.resources import Resource

INTERVAL_SECONDS: Final = 60.0
MAX_NAMES: Final = 5
"""Maximum number of object names that are listed per kind."""


class _Version(Part, frozen=True):
    group_version: str


class _Group(Part, frozen=True):
    versions: tuple[_Version, ...] = ()


class _ApiResource(Part, frozen=True):
    name: str
    kind: str


class _Resources(Part, frozen=True):
    resources: tuple[_ApiResource, ...] = ()


class _ObjectList(Part, frozen=True):
    metadata: ListMetadata
    items: tuple[Object, ...] | None = None


class IgnoredObjects:
    """Keeps one warning for each kind that has ignored objects."""

    def __init__(self, client: Client, watched_kinds: Collection[str]) -> None:
        self.warnings: tuple[str, ...] = ()
        self._client = client
        self._exempt = {*watched_kinds, *CILIUM_STATE_KINDS, *TETRAGON_KINDS}

    async def run(self) -> None:
        """Search until the leader's term ends."""
        try:
            while True:
                await self.refresh()
                await asyncio.sleep(INTERVAL_SECONDS)
        finally:
            self.warnings = ()

    async def refresh(self) -> None:
        """Search once. The warnings stay during an outage, which the watches report."""
        with suppress(Unavailable):
            self.warnings = tuple(filter(None, [await self._describe(each) for each in await self._discover()]))

    async def _discover(self) -> list[Resource]:
        found: dict[str, Resource] = {}
        versions = (await self._client.call(Request("GET", "/apis/cilium.io"), _Group)).versions
        with suppress(NotFound):
            versions += (await self._client.call(Request("GET", "/apis/policy.networking.k8s.io"), _Group)).versions
        for version in versions:
            served = await self._client.call(Request("GET", f"/apis/{version.group_version}"), _Resources)
            for each in served.resources:
                if "/" not in each.name and each.kind not in self._exempt:
                    found.setdefault(each.kind, Resource(version.group_version, each.kind, each.name))
        return [found[kind] for kind in sorted(found)]

    async def _describe(self, resource: Resource) -> str:
        request = Request("GET", resource.path(), {"limit": MAX_NAMES}, accept=METADATA_ONLY % "List")
        try:
            page = await self._client.call(request, _ObjectList)
        except NotFound:
            return ""
        except Rejected as error:
            return (
                f"Cilia ignores {resource.kind} objects, and failed to check whether any exist: {error.status.reason}"
            )
        names = ", ".join(each.metadata.key for each in page.items or ())
        more = " and more" if page.metadata.rest else ""
        advice = REPLACED_KINDS.get(resource.kind, "see 'cilia migrate check'")
        return names and f"Cilia ignores {resource.kind} {names}{more}; {advice}"
