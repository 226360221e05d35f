"""The leader's loop that stores host versions and assigns them to nodes."""

import asyncio
import logging
import time
from typing import Final

from msgspec import json

from cilia.contracts.tables import PolicyObject
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import KvstoreError, Txn, delete, unchanged
from services.policy.changes.prefix_reservation import PrefixReservation
from services.policy.config import Config
from services.policy.hosts.plan import Planner
from services.policy.hosts.progress import PAUSE_SECONDS_PER_NODE
from services.policy.resolution.informer import PolicyInformer
from services.policy.rollout.writes import write_records

log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS: Final = 0.2
MAX_DELAY_SECONDS: Final = 5.0
PREFIXES_PER_REQUEST: Final = 10_000


class HostAssigner:
    """Makes etcd's assignments match the versions that the nodes need.

    Attributes:
        problem: Why the latest attempt has failed; empty if it has not.
    """

    def __init__(self, informer: PolicyInformer, config: Config, prefixes: PrefixReservation) -> None:
        self._informer, self._config, self._prefixes = informer, config, prefixes
        self.problem = ""

    async def run(self) -> None:
        """Plan after each change, until cancelled."""
        hosts, barrier = self._informer.hosts, self._informer.mirror.barrier
        backoff = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        await self._informer.ready.wait()
        while True:
            # During a recovery, etcd may lack policies and labels, which would open nodes.
            await barrier.changed.wait_until(lambda: not barrier.is_recovering)
            seen = hosts.changes
            try:
                await self._assign()
            except (KvstoreError, Refused, Unavailable) as error:
                self.problem = f"failed to assign host policies to nodes, will retry: {error}"
                log.warning("%s", self.problem)
                await backoff.sleep()
                continue
            self.problem = ""
            backoff.reset()
            await asyncio.sleep(len(hosts.names) * PAUSE_SECONDS_PER_NODE)
            while hosts.changes == seen:
                await hosts.changed.wait()

    async def _assign(self) -> None:
        informer, hosts, keys = self._informer, self._informer.hosts, self._informer.keys.hosts
        if not (hosts.catalog.policies or hosts.stored.values):
            return
        manual = hosts.stored.manual_revision
        plan = Planner(hosts, self._config, time.time_ns() // 10**6).plan()
        if plan.writes and not await write_records(informer, plan.writes):
            return
        if plan.missing:  # only these need the identity component, so a deletion works without it
            await self._reserve(plan.missing)
            await write_records(
                informer, {keys.documents + name: json.encode(row) for name, row in plan.missing.items()}
            )
        elif manual:
            await informer.etcd.txn(Txn((unchanged(keys.manual, manual),), (delete(keys.manual),)))

    async def _reserve(self, documents: dict[str, PolicyObject]) -> None:
        """Request the identities again, because earlier releases gave host policies none."""
        prefixes = sorted({prefix for row in documents.values() for prefix in row.prefixes})
        for first in range(0, len(prefixes), PREFIXES_PER_REQUEST):
            await self._prefixes.reserve(prefixes[first : first + PREFIXES_PER_REQUEST])
        await self._prefixes.reserve_node_identities(documents, ())
