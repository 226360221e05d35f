"""Assembles the host firewall's calls, loops and warnings."""

import asyncio
import logging
import time
from typing import Final

from msgspec import json

from cilia.bus.rpc.node_poll import summarize_reasons
from cilia.contracts.host_policy import Host
from cilia.contracts.tables import PolicyObject
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import KvstoreError, Txn, delete, unchanged
from cilia.store.replica.resources import Resources
from services.policy.changes.prefix_reservation import PrefixReservation
from services.policy.config import Config
from services.policy.hosts.cache import NO_LABELS
from services.policy.hosts.plan import Planner
from services.policy.hosts.progress import PAUSE_SECONDS_PER_NODE, find_unsettled, needs_user, summarize
from services.policy.resolution.informer import PolicyInformer
from services.policy.rollout.requests import HostRequests, write_records

GRACE_SECONDS: Final = 15.0
"""Time after an assignment from which ``cilia status`` names a node that has not confirmed it."""
ONLY_HERE: Final = "the setting host_firewall is on in the policy component, but off in the agent"
ONLY_IN_AGENT: Final = "the setting host_firewall is on in the agent, but off in the policy component"
log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS: Final = 0.2
MAX_DELAY_SECONDS: Final = 5.0
PREFIXES_PER_REQUEST: Final = 10_000


class HostRollout:
    """The host firewall's part of a replica."""

    def __init__(
        self, resources: Resources, config: Config, informer: PolicyInformer, prefixes: PrefixReservation
    ) -> None:
        self._hosts, self._election = informer.hosts, resources.election
        self.assigner = HostAssigner(informer, config, prefixes)
        self.calls = HostRequests(informer).calls

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings for ``cilia status``. Each replica compares its own setting."""
        mismatch = ONLY_HERE if self._hosts.is_enabled else ONLY_IN_AGENT
        return summarize_reasons(dict.fromkeys(self._hosts.mismatched, mismatch)) + self._leader_warnings()

    def _leader_warnings(self) -> tuple[str, ...]:
        hosts = self._hosts
        if not (hosts.is_enabled and self._election.leading):
            return ()
        if self.assigner.problem:
            return (self.assigner.problem,)
        return summarize(
            filter(self._is_overdue, run_sync(find_unsettled(hosts, hosts.names - hosts.mismatched)).values())
        )

    def _is_overdue(self, host: Host) -> bool:
        if needs_user(host) or host.reason == NO_LABELS:
            return True
        assigned = self._hosts.stored.assigned.get(host.node) if self._hosts.is_assigned(host.node) else None
        return assigned is not None and assigned.row.attempt / 1e3 < time.time() - GRACE_SECONDS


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
        """Request the identities again, because a policy that 0.3 or earlier stored has none."""
        prefixes = sorted({prefix for row in documents.values() for prefix in row.prefixes})
        for first in range(0, len(prefixes), PREFIXES_PER_REQUEST):
            await self._prefixes.reserve(prefixes[first : first + PREFIXES_PER_REQUEST])
        await self._prefixes.reserve_node_identities(documents, ())
