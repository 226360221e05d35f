"""Runs the loops of gateways, while this replica is the leader."""

import asyncio
from collections.abc import Iterator
from itertools import islice

from cilia.contracts.gateways import GATEWAY_STATUS, GATEWAY_WORKLOADS
from cilia.runtime.process.lifecycle import Loop, supervise
from cilia.store.replica.barrier import Barrier
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.gateways.classes import OwnClass
from services.kubernetes.gateways.infrastructure import Infrastructure
from services.kubernetes.gateways.status import MAX_CONCURRENT_WRITES, GatewayStatusWriter
from services.kubernetes.imports.gateways import GATEWAY_KINDS
from services.kubernetes.imports.subsystem import MAX_WARNINGS, Imports
from services.kubernetes.tables import TableStore
from services.kubernetes.term import Term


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
