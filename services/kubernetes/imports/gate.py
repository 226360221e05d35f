"""Waits for the first import of the policies, before which no pod may start.

The wait has no timeout, so it must never depend on a new pod, or on the upgrade of all nodes.
"""

import asyncio
import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from cilia.contracts.messages import Problem
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Unavailable
from cilia.store.replica.editions import awaits_agents
from services.kubernetes.api.client import Request
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import DEFINITIONS, Resource
from services.kubernetes.imports.importer import Refusal, awaits_upgrade
from services.kubernetes.imports.inventory import Inventory
from services.kubernetes.imports.sources import Sources
from services.kubernetes.term import Term

POLL_SECONDS: Final = 0.05
PATIENCE_SECONDS: Final = 3.0
"""Time after which ``cilia status`` shows the wait. Each new leader waits for a moment."""
CHECK_SECONDS: Final = 2.0
"""Interval at which the CRD of a kind that cannot be listed is looked up."""


class ImportGate:
    """Waits during one term of a leader."""

    def __init__(self, term: Term, sources: Sources, inventory: Inventory, refusals: Mapping[str, Refusal]) -> None:
        self._term, self._sources, self._inventory, self._refusals = term, sources, inventory, refusals
        self._obstacle = "etcd has not been read yet"
        self._clock = asyncio.get_running_loop().time
        self._late_at = math.inf

    @property
    def warnings(self) -> tuple[str, ...]:
        """Names what a long wait is waiting for."""
        text = f"no new pod starts until the existing policies are imported: {self._obstacle}"
        return (text,) if self._clock() >= self._late_at else ()

    async def wait(self, kinds: Iterable[str]) -> None:
        """Wait until every existing object of some kinds is stored or rejected."""
        self._late_at = self._clock() + PATIENCE_SECONDS
        await self._inventory.reach_in_time(1)
        for kind in kinds:
            for key in await self._list(kind):
                await self._wait_imported(key)
        self._late_at = math.inf

    async def _list(self, kind: str) -> list[str]:
        """Return a kind's keys.

        Without its CRD it has no objects. A webhook may refuse the CRD until its own pod can start.
        """
        reflector = self._sources.reflectors[kind]
        while not reflector.complete.is_set():
            self._obstacle = f"failed to list {reflector.resource.plural}: {reflector.problem}"
            is_listed = await finishes_within(CHECK_SECONDS, reflector.complete.wait())
            if not is_listed and await self._lacks_crd(reflector.resource):
                return []
        return await self._sources.wait_listed(kind)

    async def _lacks_crd(self, resource: Resource) -> bool:
        group = resource.api_version.partition("/")[0]
        name = f"{resource.plural}.{group}"
        with suppress(Unavailable):
            request = Request("GET", DEFINITIONS.path(name))
            return group == "cilium.io" and await self._term.api.client.find(request, name, Part) is None
        return False

    async def _wait_imported(self, key: str) -> None:
        while self._sources.get(key) and key not in self._inventory.stored:
            refusal = self._refusals.get(key)
            if refusal and not _is_temporary(refusal.problem):
                return
            why = refusal.problem.message if refusal else "check the policy and loadbalancer components"
            self._obstacle = f"{key} is not stored yet; {why}"
            await asyncio.sleep(POLL_SECONDS)


def _is_temporary(problem: Problem) -> bool:
    """Return True if a new kind is refused only until the components have started.

    Older agents do not count, because under them the cluster has always run without that kind.
    """
    return awaits_upgrade(problem) and not awaits_agents(problem)
