"""The context in which an RBAC check exercises one of the chart's service accounts."""

import secrets
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

from cilia.contracts.keys import Keys
from laboratory.kubernetes.agents import STALE
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.writer import Patch
from tests.kubernetes.installation.chart import Json

SETTINGS = {"ipam": STALE, "loadbalancer": {"egress_gateway": "true"}}


@dataclass
class CheckRun:
    """One run of a check; what it starts and makes ends with ``stack``.

    Attributes:
        admin: Client that may do everything.
        kubeconfig: That of the account on trial.
        start: Runs a service, in this process or as one of its own.
        began: Time at which the watcher was elected; 0 before, and in a check of the issuer.
    """

    stage: Harness
    apiserver: ApiServer
    admin: Client
    kubeconfig: Path
    start: Callable[..., AbstractAsyncContextManager[object]]
    stack: AsyncExitStack
    began: float = 0.0
    name: str = field(default_factory=lambda: f"t{secrets.token_hex(4)}")

    async def watch(self, *others: str, **settings: str) -> None:
        """Start the watcher, and other services."""
        for name in others:
            await self.stack.enter_async_context(self.stage.inside(name, **SETTINGS.get(name, {})))
        await self.stack.enter_async_context(self.start("kubernetes", api_kubeconfig=str(self.kubeconfig), **settings))
        await wait_until(lambda: self.stage.kvstore.get(Keys(self.stage.cluster).leader("kubernetes")))
        self.began = time.monotonic()

    async def create(self, resource: Resource, key: str, body: Json) -> None:
        """Make an object, once its kind is there."""
        namespace, _, name = key.rpartition("/")
        metadata = {**body.get("metadata", {}), "name": name}
        whole = {**body, "apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata}
        self.stack.push_async_callback(self.delete, resource, key)
        await wait_until(lambda: self._call(Request("POST", resource.path(f"{namespace}/"), body=whole)))

    async def get(self, resource: Resource, key: str) -> Json:
        """Return an object, or a list; an empty one if there is none."""
        return await self._call(Request("GET", resource.path(key)))

    async def patch(self, resource: Resource, key: str, body: Json) -> None:
        await self.admin.call(Request("PATCH", resource.path(key), body=body, content_type=Patch.MERGE), Json)

    async def delete(self, resource: Resource, key: str) -> None:
        await self._call(
            Request(
                "DELETE",
                resource.path(key),
                body={"gracePeriodSeconds": 0},
            )
        )

    async def until(self, resource: Resource, key: str, holds: Callable[[Json], object]) -> Json:
        """Wait until something holds of an object, and return that."""

        async def look() -> list[Json]:
            found = await self.get(resource, key)
            return [found] if holds(found) else []

        return (await wait_until(look))[0]

    async def is_stored(self, resource: Resource, key: str) -> bool:
        """Tell whether an object's owner has it."""
        keys, own = Keys(self.stage.cluster), f"{resource.kind}/{key if '/' in key else f'/{key}'}"
        return any(
            [await self.stage.kvstore.get(each) for each in (keys.policy(own), keys.stored_object("loadbalancer", own))]
        )

    async def _call(self, request: Request) -> Json:
        with suppress(NotFound):
            return await self.admin.call(request, Json)
        return {}
