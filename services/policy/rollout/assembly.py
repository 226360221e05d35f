"""Assembles the host firewall's calls, loops and warnings."""

import time
from typing import Final

from cilia.bus.rpc.node_poll import summarize_reasons
from cilia.contracts.host_policy import Host
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.store.replica.optional_tables import OptionalTables
from cilia.store.replica.resources import Resources
from services.policy.changes.prefix_reservation import PrefixReservation
from services.policy.config import Config
from services.policy.hosts.cache import NO_LABELS
from services.policy.hosts.progress import find_unsettled, needs_user, summarize
from services.policy.resolution.informer import PolicyInformer
from services.policy.rollout.assigner import HostAssigner
from services.policy.rollout.requests import HostRequests

GRACE_SECONDS: Final = 15.0
"""Time after an assignment from which ``cilia status`` names a node that has not confirmed it."""
NO_PERMISSION: Final = "host policies are not enforced, because NATS has the permissions of an earlier release"
ONLY_HERE: Final = "the setting host_firewall is on in the policy component, but off in the agent"
ONLY_IN_AGENT: Final = "the setting host_firewall is on in the agent, but off in the policy component"


class HostRollout:
    """The host firewall's part of a replica."""

    def __init__(
        self, resources: Resources, config: Config, informer: PolicyInformer, prefixes: PrefixReservation
    ) -> None:
        self._hosts, self._election = informer.hosts, resources.election
        self._tables = OptionalTables(resources.bus, informer.hosts.table)
        self._tables.guard(resources.mirror.barrier)
        self.assigner = HostAssigner(informer, config, prefixes)
        self.calls = HostRequests(informer).calls

    async def publish(self) -> None:
        """Publish the assignments until cancelled."""
        await self._tables.run(self._election, lambda: self._hosts.is_enabled)

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings for ``cilia status``. Each replica compares its own setting."""
        mismatch = ONLY_HERE if self._hosts.is_enabled else ONLY_IN_AGENT
        return summarize_reasons(dict.fromkeys(self._hosts.mismatched, mismatch)) + self._leader_warnings()

    def _leader_warnings(self) -> tuple[str, ...]:
        hosts = self._hosts
        if not (hosts.is_enabled and self._election.leading):
            return ()
        if self._tables.is_refused:
            return (NO_PERMISSION,)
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
