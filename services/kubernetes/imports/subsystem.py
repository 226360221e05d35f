"""Runs the tasks that import Kubernetes objects into Cilia, while this replica is the leader."""

import asyncio
from collections import ChainMap
from collections.abc import Callable
from typing import Final

from cilia.contracts.announcements import CONDITIONS
from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import kind_of
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.service_objects import PoolSpec
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop, LoopFailed, supervise
from services.kubernetes.config import Config
from services.kubernetes.imports.enforcement import EnforcementStates
from services.kubernetes.imports.gate import ImportGate
from services.kubernetes.imports.gateways import GATEWAY_KINDS, TRUST_KINDS
from services.kubernetes.imports.importer import ImportCounters, Importer, Refusal, awaits_upgrade
from services.kubernetes.imports.inventory import Inventory
from services.kubernetes.imports.owners import LOADBALANCER, POLICY, STORES, Client
from services.kubernetes.imports.services import default_annotations
from services.kubernetes.imports.sources import Sources
from services.kubernetes.imports.status import StatusWriter
from services.kubernetes.tables import TableStore
from services.kubernetes.term import LeaderTask, Term
from services.kubernetes.watches import Watches

POLL_SECONDS: Final = 0.05
MAX_WARNINGS: Final = 5
_POLICY_KINDS: Final = (*POLICY.kinds, EgressPolicySpec.kind)


class Imports:
    """One replica's imports. Every replica watches the objects, but only the leader imports
    them.
    """

    def __init__(self, config: Config, watches: Watches, metrics: Metrics) -> None:
        defaults = default_annotations(config.service_forwarding, config.service_algorithm)
        self.sources = Sources(
            watches, defaults, config.gateways, beside_cilium=config.beside_cilium, node_ipam=config.node_ipam
        )
        self.gateway_object_changed = Signal[[str]]()
        """Emits the key of a Gateway API object or Ingress that was changed, stored or refused."""
        self._keys, self._counters = Keys(config.cluster), ImportCounters()
        self._parts: _ImportLoops | None = None
        self._caught_up = asyncio.Event()
        metrics.count("imports", self._counters)
        metrics.gauge(
            "imports_refused",
            "Kubernetes objects that are currently rejected",
            lambda: len(self._parts.refusals) if self._parts else 0,
        )

    @property
    def warnings(self) -> tuple[str, ...]:
        """Describes the refused policies in whose place nothing is stored, and what has to wait."""
        refusals = self._parts.refusals.items() if self._parts else ()
        found = sorted(
            f"the current version of {key} is not enforced: {each.problem.message}"
            for key, each in refusals
            if kind_of(key) in _POLICY_KINDS or (kind_of(key) in TRUST_KINDS and not awaits_upgrade(each.problem))
            if each.document and not each.stored_as
        )
        more = [f"{len(found) - MAX_WARNINGS:,} more policies are not enforced"] if len(found) > MAX_WARNINGS else []
        held = (each.problem for key, each in refusals if kind_of(key) in GATEWAY_KINDS)
        if problem := next(filter(awaits_upgrade, held), None):
            more.append(f"Gateways and Ingresses are not imported yet: {problem.message}")
        waiting = self._parts.gate.warnings if self._parts else ()
        return *waiting, *found[:MAX_WARNINGS], *more, *self.sources.warnings

    def is_stored(self, key: str) -> bool:
        """Return True if the current version of an object is imported."""
        return self._parts is not None and self._parts.is_current(key)

    def refusal_of(self, key: str) -> str:
        """Return why the current version of an object is refused, or an empty string.

        Waiting for a rollout is no refusal, because external-dns would delete the object's records.
        """
        found, refusal = self.sources.get(key), self._parts.refusals.get(key) if self._parts else None
        if found and refusal and refusal.document == found.document and not self.is_stored(key):
            return "" if awaits_upgrade(refusal.problem) else refusal.problem.message
        return ""

    async def run(self, term: Term) -> None:
        """Import objects and write their status until cancelled.

        Raises:
            Unavailable: The term is over, or etcd must be read again.
        """
        parts = self._parts = _ImportLoops(
            term,
            keys=self._keys,
            sources=self.sources,
            counters=self._counters,
            gateway_changed=self.gateway_object_changed.emit,
        )
        try:
            await supervise({**parts.loops(), "start": lambda: self._signal_caught_up(parts)}, stop=asyncio.Event())
        except LoopFailed as failed:
            if isinstance(failed.__cause__, Unavailable):
                raise failed.__cause__ from None
            raise
        finally:
            self._parts = None

    def after_policy_import(self, work: LeaderTask) -> LeaderTask:
        """Wrap ``work`` so that it starts after the initially listed policies have been imported.

        Otherwise a new installation would connect pods before the policies that isolate them exist.
        There is no timeout. Cilia's own pods use the host's network, so they do not wait for this.
        """

        async def later(term: Term) -> None:
            await self._caught_up.wait()
            await work(term)

        return later

    async def wait_for_sync(self, term: Term) -> None:
        """Wait until each object that differs between the API server and etcd has been handled."""
        for each in self.sources.reflectors.values():
            await each.complete.wait()
        while not (self._parts and await self._parts.wait_all_handled(term, lambda: self._parts)):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)

    async def _signal_caught_up(self, parts: "_ImportLoops") -> None:
        if not self._caught_up.is_set():
            await parts.gate.wait((PodPoolSpec.kind, *_POLICY_KINDS))
        self._caught_up.set()
        await asyncio.Event().wait()


class _ImportLoops:
    """The import loops of one leadership term, and the callbacks that connect them."""

    def __init__(
        self,
        term: Term,
        *,
        keys: Keys,
        sources: Sources,
        counters: ImportCounters,
        gateway_changed: Callable[[str], None],
    ) -> None:
        self._sources, self._gateway_changed = sources, gateway_changed
        inventory = self._inventory = Inventory(term.etcd, keys, self._on_stored)
        self._survey = EnforcementStates(term.bus, inventory, self._queue_status)
        self._importers = {
            owner.role: Importer(
                Client(owner, term, keys=keys, inventory=inventory),
                sources=sources,
                inventory=inventory,
                refused=self._queue_status,
                counters=counters,
            )
            for owner in STORES
        }
        self.refusals = ChainMap[str, Refusal](*(each.refusals for each in self._importers.values()))
        self.gate = ImportGate(term, sources, inventory, self.refusals)
        self._derived = TableStore(term.bus, CONDITIONS, lambda key, _: key)
        self._status = StatusWriter(
            term.api,
            sources=sources,
            inventory=inventory,
            survey=self._survey,
            refusals=self.refusals,
            derived=self._derived.objects,
        )

    def loops(self) -> dict[str, Loop]:
        """Return the loops to supervise."""
        return {
            "inventory": self._inventory.run,
            "sources": lambda: self._sources.watch_changes(self._enqueue, self._inventory.stored),
            **{f"imports of {role}": each.run for role, each in self._importers.items()},
            "survey": self._survey.run,
            "sweep": self._survey.sweep,
            "conditions": self._follow_conditions,
            "status": self._status.run,
            "events": self._status.events.run,
        }

    async def wait_all_handled(self, term: Term, running: Callable[[], object]) -> bool:
        """Wait until each object has been stored, deleted or rejected at least once.

        Return False if these loops have not read etcd yet, or are no longer the ``running`` ones.
        """
        if self._inventory.revision < term.revision:
            return False
        stored, time_slice = self._inventory.stored, TimeSlice()
        listed = [key for kind in self._sources.reflectors for key in await self._sources.wait_listed(kind)]
        for key in (*listed, *stored):
            was_stored, was_listed = stored.get(key), self._sources.get(key)
            while key not in self.refusals and not self.is_current(key):
                if stored.get(key) != was_stored and self._sources.get(key) != was_listed:
                    break  # an object that changes all the time may never be equal
                await asyncio.sleep(POLL_SECONDS)
                if running() is not self:
                    return False
            await time_slice.maybe_yield()
        return True

    def is_current(self, key: str) -> bool:
        """Return True if etcd has the same version of an object as the API server."""
        found = self._sources.get(key)
        if not found and self._sources.get(self._inventory.original_key_of(key)):
            return True
        return self._inventory.has(key, found.document if found else "")

    async def _follow_conditions(self) -> None:
        with self._derived.subscribe(self._queue_status):
            await self._derived.run()

    def _enqueue(self, key: str) -> None:
        """Queue an object for import and for a status update."""
        for each in self._importers.values():
            each.enqueue(key)
        self._queue_status(key)

    def _on_stored(self, key: str) -> None:
        self._survey.schedule_poll(key)
        self._enqueue(key)
        if kind_of(key) == PoolSpec.kind:
            self._importers[LOADBALANCER.role].retry_now()

    def _queue_status(self, key: str) -> None:
        (self._gateway_changed if kind_of(key) in GATEWAY_KINDS else self._status.queue.add)(key)
