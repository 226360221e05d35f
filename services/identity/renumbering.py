"""Moves running pods to identities in a new range, after the cluster ID has changed.

Each identity of the old range (a *stray* in the code) is replaced in four steps.

::

    allocate    the same labels get an identity in the new range, which new pods use immediately
    wait        all nodes whose policy selects the new identity program it next to the old one
    move        each agent republishes its pods and switches them, as for a change of labels
    collect     unused old identities are garbage-collected, in rounds of a few seconds

The old and the new identity are equivalent between the steps, so no step has a deadline. A pod
whose agent is down keeps its old identity until the agent returns. Progress is derived from the
cached state of etcd, so a new leader can continue the work.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus
from cilia.contracts.agent import AGENT_ENDPOINT_REPUBLISH, EndpointReference
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused, Unavailable
from services.identity.allocator import Allocator
from services.identity.gc import IdentityGC
from services.identity.numbering import store_if_absent

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 32
"""Maximum number of pods that are renumbered concurrently."""
RESPONSE_SECONDS: Final = 5.0


@dataclass(frozen=True, slots=True)
class Renumbering:
    """Moves pods to their new identities. The supervisor must run ``run``."""

    bus: Bus
    allocator: Allocator
    gc: IdentityGC
    elected: Callable[[], bool]
    round_seconds: float

    async def run(self) -> None:
        """Run a round every ``round_seconds`` while elected, until cancelled."""
        cache = self.allocator.cache
        marks: Mapping[Identity, Revision] = {}
        while True:
            await asyncio.sleep(self.round_seconds)
            try:
                if self.elected() and not cache.numbering_revision and cache.numbering != Numbering():
                    await store_if_absent(self.allocator.etcd, self.allocator.keys, cache.numbering)
                if self.elected() and cache.strays:
                    marks = await self.gc.collect(marks, among=cache.strays)
                    await self._move_pods()
                else:
                    marks = {}
            except (Refused, Unavailable) as error:
                log.warning("failed to move identities to the range of the new cluster ID, will retry: %s", error)

    async def _move_pods(self) -> None:
        """Move pods off each legacy identity whose replacement the nodes have programmed.

        Raises:
            Refused, Unavailable: No identity is free, or etcd or the policy component is down.
        """
        cache, absent = self.allocator.cache, set[NodeName]()
        pods = defaultdict[Identity, list[Endpoint]](list)
        time_slice = TimeSlice()
        for row in cache.endpoints.rows:
            await time_slice.maybe_yield()
            if row.identity in cache.strays:
                pods[row.identity].append(row)
        for stray, rows in pods.items():
            if not self.elected():
                return
            if stray not in cache.strays:
                continue
            replacement, revision = await self.allocator.reserve(cache.identities[stray])
            request = WaitKnown(replacement, revision)
            known = await self.bus.call(POLICY_KNOWN, request)
            if known.complete:
                await self._republish_pods(rows, absent)
            else:
                log.warning(
                    "pods keep their old identity %d until its replacement for the new cluster ID is applied by %s",
                    stray,
                    ", ".join(known.stragglers) or "the policy component",
                )

    async def _republish_pods(self, rows: Sequence[Endpoint], absent: set[NodeName]) -> None:
        """Make the agents republish these pods. A node that fails joins ``absent`` and is
        skipped.
        """

        async def ask(row: Endpoint) -> None:
            try:
                await self.bus.call_node(
                    row.node, AGENT_ENDPOINT_REPUBLISH, EndpointReference(row.id), timeout=RESPONSE_SECONDS
                )
            except (Refused, Unavailable) as error:
                log.warning(
                    "failed to move the pods of node %s to identities of the new cluster ID, will retry: %s",
                    row.node,
                    error,
                )
                absent.add(row.node)

        for first in range(0, len(rows), MAX_CONCURRENT):
            await asyncio.gather(*(ask(row) for row in rows[first : first + MAX_CONCURRENT] if row.node not in absent))
