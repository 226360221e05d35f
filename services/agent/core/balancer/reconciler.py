"""Keeps the load balancer's BPF maps in sync with the cluster's Services, by Service ID.

After an agent restart, a Service's existing entries stay until both the Service and its backends
have arrived from the control plane. The entries are deleted only if the complete lists of Services
and backends do not contain that Service.
"""

import logging
import struct
import time
from collections.abc import Awaitable, Callable, Container, Iterable
from itertools import count
from typing import Final

from cilia.abi.maps import BACKENDS as BACKENDS_MAP
from cilia.contracts.services import AGENT_IDS, shard_of
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import run_sliced
from services.agent.base.reconcile.plan import Plan, Status
from services.agent.base.reconcile.reconciler import Reconciler
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.balancer.eligibility import Place
from services.agent.core.balancer.entries import BACKENDS, NO_ENTRIES, Entries
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.update_queue import UpdateQueue

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 64
LONG_BACKLOG: Final = 4 * BATCH_SIZE
FIRST_RETRY_SECONDS: Final = 0.1
MAX_RETRY_SECONDS: Final = 5.0


class ServiceReconciler(Reconciler[int, Entries]):
    """Programs the directory's Services into the maps. Call ``wake`` after feeding the directory.

    Args:
        wait_tables: Waits until the directory has received all rows of both tables.

    Attributes:
        names: Service ID -> name.
        unreadable: Service name -> why its rows are unusable. The Service keeps its old entries.
        realised_ns: Unix time in ns of the latest write.
    """

    def __init__(
        self, directory: ServiceDirectory, maps: ServiceMaps, here: Place, wait_tables: Callable[[], Awaitable[None]]
    ) -> None:
        self._directory, self._here, self._wait_tables = directory, here, wait_tables
        self._maps, self.intake = maps, UpdateQueue(directory)
        self._max_targets = max(BACKENDS_MAP.max_entries, maps.maps[BACKENDS].info.max_entries)
        self._wanted: dict[int, Entries] = {}
        self._inherited = {service: service for service in maps.held}
        """Service IDs that the previous agent left in the maps, and that no row has used yet."""
        self._displaced: dict[str, int] = {}
        """Services whose ID was taken by another Service.

        A restored etcd can allocate an ID again, and the two shards are updated at different times.
        """
        self.names: dict[int, str] = {}
        self.unreadable: dict[str, str] = {}
        self.realised_ns = 0
        plan = Plan(self._wanted, maps.held, new_backoff=lambda: Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS))
        super().__init__(
            "service",
            plan,
            maps,
            self._flush_changes,
            batch=2 * BATCH_SIZE,
            wait_complete=self._wait_consistent,
            describe=lambda service: self.names.get(service, str(service)),
        )
        directory.service_changed.subscribe(self._on_service_change)

    @property
    def services(self) -> int:
        """Number of desired Services, without the agent's own."""
        return self.desired - sum(each in self._wanted for each in AGENT_IDS)

    async def step(self) -> bool:
        """Write one batch. Return True if more work may be pending."""
        if self._maps.is_stale:
            await self._resync_maps()
        if await super().step():
            self.realised_ns = time.time_ns()
        return self.plan.has_more or self.intake.is_busy or self._maps.is_stale or bool(self._directory.changed)

    def unrealised(self) -> set[str]:
        """Return the names of the Services with changes that are not in the kernel yet.

        The empty name represents deleted Services that are still in the kernel.
        """
        pending = (each for each in self.plan.unapplied() if self.plan.status(each) is not Status.DONE)
        directory = self._directory
        return {*directory.changed, *directory.torn, *self.unreadable, *(self.names.get(each, "") for each in pending)}

    async def wait_realised(self, shards: Container[str]) -> None:
        """Wait until the received changes of these shards are programmed, and the previous agent's
        leftover entries are deleted.
        """
        await self.wait_services(lambda name: shard_of(name) in shards, has_deletions=True)

    async def wait_services(self, concerns: Callable[[str], bool], *, has_deletions: bool) -> None:
        """Wait until the received changes of some Services are programmed."""
        if has_deletions:  # the entries may be the previous agent's, which have no name
            await self.written.wait_until(lambda: self.plan.applied.keys().isdisjoint(self._inherited))
        await self._wait_caught_up(lambda: {name for name in self.unrealised() if not name or concerns(name)})

    def set_location(self, here: Place) -> None:
        """Select every Service's backends again if the node's place in the topology has changed."""
        if here != self._here:
            self._here = here
            self._directory.changed.update(dict.fromkeys(self._directory.views))
            self.wake()

    def keep_unlisted(self, view: ServiceView) -> bool:
        """Write an agent-internal Service immediately. Return True if the kernel has it.

        It stays out of the directory, so that other subsystems do not treat it as a user's Service.
        """
        service, entries = view.service.id, build_entries(view, self._here)
        self._inherited.pop(service, None)
        if self._wanted.get(service) != entries:
            self._wanted[service] = entries
            self.plan.touch([service])
            if not self._maps.is_stale:
                self.write_now([service])
            self.wake()
        return self.plan.applied.get(service) == entries

    async def _resync_maps(self) -> None:
        """Read the maps again, and repair the Services that differ. Retries keep their backoff."""
        await run_sliced(self._maps.adopt())
        applied = self.plan.applied
        wrong = {service for service, entries in self._wanted.items() if applied.get(service) != entries}
        if self.plan.is_complete:
            wrong.update(service for service in applied if service not in self._wanted)
        self.plan.touch(wrong - self.plan.unapplied())

    async def _wait_consistent(self) -> None:
        await self._wait_tables()
        await self._wait_caught_up(lambda: {*self._directory.changed, *self._directory.torn})
        self._inherited = dict(self._inherited.items())  # a smaller hash table

    async def _wait_caught_up(self, behind: Callable[[], set[str]]) -> None:
        """Wait until each Service that is pending now has caught up at least once.

        Services that become pending later are ignored.
        """
        awaited, steps = behind(), count()

        def have_passed() -> bool:
            is_due = (
                len(self._directory.changed) <= LONG_BACKLOG or not next(steps) % BATCH_SIZE
            )  # a check reads the backlog
            if awaited and is_due:
                awaited.add("")  # one of them may have lost its name, and still be in the kernel
                awaited.intersection_update(behind())
            return not awaited

        await self.written.wait_until(have_passed)

    def _flush_changes(self) -> Iterable[int]:
        self.intake.advance(BATCH_SIZE // 2 - len(self._directory.changed))
        self._directory.flush_changes(BATCH_SIZE)
        for name, service in list(self._displaced.items()):
            if service not in self.names:
                self._on_service_change(name, None, self._directory.views[name])
        return ()

    def _on_service_change(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        self.unreadable.pop(name, None)
        self._displaced.pop(name, None)
        service = after.service.id if after else None
        if before is not None and before.service.id != service:
            if self.names.get(before.service.id) == name:
                del self.names[before.service.id]
                self._wanted.pop(before.service.id, None)
            self.plan.touch([before.service.id])
        if after is not None:
            self._set_desired(name, after)

    def _set_desired(self, name: str, view: ServiceView) -> None:
        service = self._inherited.pop(view.service.id, view.service.id)  # keeps one copy
        if (other := self.names.setdefault(service, name)) != name:
            self._displaced[other], self.names[service] = service, name
        entries, applied = self._entries_of(name, view), self.plan.applied.get(service)
        if entries == NO_ENTRIES:
            self._wanted.pop(service, None)
        else:
            self._wanted[service] = applied if applied == entries else entries  # keeps one copy
        if applied != entries or self.plan.refusals:
            self.plan.touch([service])

    def _entries_of(self, name: str, view: ServiceView) -> Entries:
        try:
            self._check_size(view)
            return build_entries(view, self._here)
        except (ValueError, OSError, IndexError, OverflowError, struct.error) as error:
            log.error("failed to program Service %s: %s", name, error)
            self.unreadable[name] = str(error)
            return self.plan.applied.get(view.service.id, NO_ENTRIES)

    def _check_size(self, view: ServiceView) -> None:
        """Refuse a Service that cannot fit, before millions of its entries stall the event loop.

        The loadbalancer component admits Services, but not the pods that they select later.

        Raises:
            ValueError: Its backends have more ports than cilia_backends has entries.
        """
        if len(view.backends) * len(view.service.ports) <= self._max_targets:
            return
        targets = sum(len(key.ports) - key.ports.count(0) for key in view.backends)
        if view.service.cluster_ips and targets > self._max_targets:
            raise ValueError(
                f"the Service's backends have {targets:,} ports, but map {BACKENDS_MAP.name} holds at most {self._max_targets:,}"
            )
