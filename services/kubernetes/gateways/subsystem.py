"""Runs the loops of gateways, while this replica is the leader."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from cilia.contracts.gateways import CONTROLLER_NAME, GATEWAY_STATUS, GATEWAY_WORKLOADS
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop, supervise
from cilia.store.replica.barrier import Barrier
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict
from services.kubernetes.api.objects import Object
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.api.resources import CLUSTER_ROLES
from services.kubernetes.api.writer import Patch, Writer
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.gateways.infrastructure import Infrastructure
from services.kubernetes.gateways.manifests import owner_reference
from services.kubernetes.gateways.ownership import DEFAULT_CLASS, is_ours
from services.kubernetes.gateways.status import MAX_CONCURRENT_WRITES, GatewayStatusWriter
from services.kubernetes.imports.gateways import GATEWAY_KINDS
from services.kubernetes.imports.sources import Sources
from services.kubernetes.imports.subsystem import MAX_WARNINGS, Imports
from services.kubernetes.tables import TableStore
from services.kubernetes.term import Term

RETRY_SECONDS: Final = 1.0
_SPECS: Final = {
    "GatewayClass": {"controllerName": CONTROLLER_NAME},
    "IngressClass": {"controller": INGRESS_CONTROLLER},
}
_OWNERS: Final = {"GatewayClass": "cilia-gateway-api", "IngressClass": "cilia-ingress"}
"""The chart's ClusterRoles. Kubernetes deletes a class with its role, when it is disabled."""


class Gateways:
    """One replica's part in Gateway API and Ingress, apart from the import of their objects."""

    def __init__(self, config: GatewaysConfig, imports: Imports, barrier: Barrier) -> None:
        self._config, self._imports, self._barrier = config, imports, barrier
        self._running: _GatewayLoops | None = None

    @property
    def warnings(self) -> tuple[str, ...]:
        """Warnings for ``cilia status``."""
        return tuple(islice(self._running.warnings(), MAX_WARNINGS)) if self._running else ()

    async def run(self, term: Term) -> None:
        """Run gateways and write status until cancelled."""
        await self._barrier.wait_for()  # until then, the tables lack objects
        self._running = _GatewayLoops(term, self._config, self._imports)
        try:
            await supervise(self._running.loops(), stop=asyncio.Event())
        finally:
            self._running = None


class _GatewayLoops:
    """The loops of one leadership term, and the callbacks that connect them."""

    def __init__(self, term: Term, config: GatewaysConfig, imports: Imports) -> None:
        api, sources = term.api, imports.sources
        self._imports, self._sources = imports, sources
        self._statuses = TableStore(term.bus, GATEWAY_STATUS, lambda key, _: key)
        self._workloads = TableStore(term.bus, GATEWAY_WORKLOADS, lambda key, row: key if row.is_imported else "")
        self._infrastructure = Infrastructure(
            api, config, sources=sources, workloads=self._workloads.objects, statuses=self._statuses.objects
        )
        self._failures = self._infrastructure.failures
        self._writer = GatewayStatusWriter(
            api, imports=imports, rows=self._statuses.objects, failures=self._failures.objects
        )
        self._classes = [OwnClass(api, sources, "GatewayClass")] if config.gateway_api and config.create_class else []
        if config.ingress:
            self._classes.append(OwnClass(api, sources, "IngressClass", is_default=config.default_ingress_class))

    def loops(self) -> dict[str, Loop]:
        return {
            **{f"watch of gateways' {each.resource.plural}": each.run for each in self._infrastructure.reflectors},
            **{each.kind: each.run for each in self._classes},
            "table of status": self._statuses.run,
            "table of workloads": self._workloads.run,
            "status": self._write_status,
            "events": self._writer.events.run,
            "infrastructure": self._keep_infrastructure,
            "spreading": self._infrastructure.spreader.run,
        }

    def warnings(self) -> Iterator[str]:
        yield from (each.warning for each in self._classes if each.warning)
        for kind, each in self._sources.reflectors.items():
            if isinstance(each, OptionalReflector) and each.absence and (each.is_defined or kind == "Gateway"):
                yield f"{kind} objects are not read: {each.absence}"
        for watch in self._infrastructure.reflectors:
            if watch.problem:
                yield f"the {watch.resource.plural} of gateways are out of date: {watch.problem}"
        yield from (f"gateway {name}: {failure.message}" for name, failure in self._failures.objects.items())
        yield from self._infrastructure.spreader.warnings()

    async def _wait_for_objects(self) -> list[str]:
        await self._statuses.complete.wait()
        kinds = [kind for kind in GATEWAY_KINDS if kind in self._sources.reflectors]
        return [key for kind in kinds for key in await self._sources.wait_listed(kind)]

    async def _write_status(self) -> None:
        queue = self._writer.queue
        self._imports.gateway_object_changed.subscribe(queue.add)
        try:
            for key in await self._wait_for_objects():
                queue.add(key)
            with self._statuses.subscribe(queue.add), self._failures.subscribe(self._queue_sources):
                await queue.run(MAX_CONCURRENT_WRITES)
        finally:
            self._imports.gateway_object_changed.unsubscribe(queue.add)

    def _queue_sources(self, gateway: str) -> None:
        if workload := self._workloads.objects.get(gateway):
            sharing = (key for key, row in self._statuses.objects.items() if gateway in row.gateways)
            for key in [workload.source] if workload.source else sharing:
                self._writer.queue.add(key)

    async def _keep_infrastructure(self) -> None:
        await self._wait_for_objects()
        await self._workloads.complete.wait()
        with self._workloads.subscribe(self._infrastructure.queue.add):
            await self._infrastructure.run()


class OwnClass:
    """Keeps the class ``cilium`` of one kind.

    The chart cannot contain them: the CRD may come later, and Helm refuses to install an object
    that belongs to Cilium's release.

    Attributes:
        warning: Why the class is not as desired, for ``cilia status``.
    """

    def __init__(self, api: Writer, sources: Sources, kind: str, *, is_default: bool = False) -> None:
        self.kind, self.warning = kind, ""
        self._api, self._sources, self._is_default = api, sources, is_default
        self._classes = sources.reflectors[kind]

    async def run(self) -> None:
        """Keep the class until cancelled."""
        await self._classes.complete.wait()
        wakeup = Wakeup()
        with self._classes.subscribe(lambda _: wakeup.set(), from_now=True):
            while True:
                try:
                    with suppress(Conflict):
                        self.warning = await self._sync()
                except Unavailable as error:
                    self.warning = f"failed to write the {self.kind} {CLASS_NAME}, will retry: {error}"
                await wakeup.wait(None if CLASS_NAME in self._classes.objects and not self.warning else RETRY_SECONDS)

    async def _sync(self) -> str:
        classes, found = self._classes, self._classes.objects.get(CLASS_NAME)
        if found is None:
            if not (isinstance(classes, OptionalReflector) and classes.absence):
                await self._create()
        elif not is_ours(self._sources.get, f"{self.kind}//{CLASS_NAME}"):
            return f"the {self.kind} {CLASS_NAME} belongs to another controller"
        elif self._is_default != (
            json.loads(found.document)["metadata"].get("annotations", {}).get(DEFAULT_CLASS) == "true"
        ):
            body = {"metadata": {"annotations": {DEFAULT_CLASS: "true" if self._is_default else None}}}
            path = classes.resource.path(CLASS_NAME)
            request = Request("PATCH", path, body=body, content_type=Patch.MERGE, fence=self._api.leading)
            await self._api.client.call(request, Object)
        return ""

    async def _create(self) -> None:
        name = _OWNERS[self.kind]
        role = await self._api.client.find(Request("GET", CLUSTER_ROLES.path(name)), name, Object)
        metadata = {
            "name": CLASS_NAME,
            "annotations": {DEFAULT_CLASS: "true"} if self._is_default else {},
            "ownerReferences": [owner_reference(CLUSTER_ROLES, role.metadata)] if role else [],
        }
        await self._api.create(self._classes.resource, {"metadata": metadata, "spec": _SPECS[self.kind]})
