"""Watches a custom kind whose CRD the user installs, upgrades and removes."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from msgspec import Raw

from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.objects import Part
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import DEFINITIONS, Resource

T = TypeVar("T")

POLL_SECONDS: Final = 5.0
"""Interval at which a missing CRD is looked up."""


class _Version(Part, frozen=True):
    name: str
    served: bool = False


class _Spec(Part, frozen=True):
    versions: tuple[_Version, ...] = ()


class _Condition(Part, frozen=True):
    type: str
    status: str


class _Status(Part, frozen=True):
    conditions: tuple[_Condition, ...] | None = None


class _Definition(Part, frozen=True):
    spec: _Spec = _Spec()
    status: _Status = _Status()


class OptionalReflector(Reflector[T]):
    """Follows the first served one of several versions. Without any, it is complete and empty.

    Only the CRD shows that a kind is missing, because a proxy can also respond with 404.

    Attributes:
        absence: Why the kind is not served; empty if it is.
        is_defined: False if the CRD does not exist.
    """

    def __init__(self, client: Client, versions: Sequence[Resource], read: Callable[[Raw], T | None]) -> None:
        super().__init__(client, versions[0], read)
        self.absence, self.is_defined = "", True
        self._versions = {each.api_version.rpartition("/")[2]: each for each in versions}
        self._definition = f"{self.resource.plural}.{self.resource.api_version.partition('/')[0]}"

    async def is_gone(self, key: str) -> bool:
        """Return True if the API server confirms that an object or its kind does not exist."""
        return bool(self.absence) or await super().is_gone(key)

    async def _check_resumable(self) -> None:
        try:
            await super()._check_resumable()
        except NotFound:
            await self._list()

    async def _list(self) -> None:
        self.absence = ""
        with suppress(NotFound):
            await super()._list()
            return
        while absence := await self._choose_version():
            self.absence, self.problem, self._confirmed_at = absence, "", self._clock()
            for key in list(self.objects):
                self.put(key, None)
            self.complete.set()
            await asyncio.sleep(POLL_SECONDS)
        self.absence = ""
        await super()._list()

    async def _choose_version(self) -> str:
        """Switch to a served version, or return why there is none."""
        name = self._definition
        found = await self._client.find(Request("GET", DEFINITIONS.path(name)), name, _Definition)
        self.is_defined = found is not None
        if found is None:
            return f"the CRD {name} is not installed"
        if _Condition("Established", "True") not in (found.status.conditions or ()):
            return f"the CRD {name} is not established"
        for version, resource in self._versions.items():
            if _Version(version, served=True) in found.spec.versions:
                self.resource, self._path = resource, resource.path()
                return ""
        return f"the CRD {name} serves none of the versions {', '.join(self._versions)}"
