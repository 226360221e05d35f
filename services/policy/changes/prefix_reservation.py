"""Allocates and distributes the identities of a policy's new CIDRs before the policy is stored.

A node that received the policy first would classify those addresses as ``world``. Traffic that the
policy denies for the CIDR but allows for ``world`` would briefly pass. This module therefore
requests the identities, waits until the current policies are resolved with them, and then waits for
the nodes' ipcaches. A node that does not confirm in time is skipped, because it is disconnected or
starting. The same applies to the prefixes and labels by which a policy distinguishes nodes.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Set
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_PREFIXES_WAIT, AwaitPrefixes
from cilia.contracts.calls import Call, Q
from cilia.contracts.identity_service import IDENTITY_PREFIXES, AllocatePrefixes
from cilia.contracts.ids import Revision
from cilia.contracts.messages import Empty
from cilia.contracts.node_addresses import AGENT_NODES_WAIT, AwaitNodeAddresses, Criterion, CriterionKind
from cilia.model.policy.stored.policies import has_unlisted_criteria, node_criteria_of
from cilia.runtime.concurrency.notify import finishes_within
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.identity_nodes import IdentityNodes

log = logging.getLogger(__name__)

WAIT_SECONDS: Final = 2.0
MAX_LOGGED_NODES: Final = 20


@dataclass(slots=True)
class PrefixReservation:
    """Reserves identities for the CIDRs of a policy that is about to be stored.

    Attributes:
        named: Returns the prefixes that stored policies name.
        reach: Waits until this replica has resolved a revision.
        is_recovering: Returns True while agents get no updates. They order the two themselves then.
    """

    bus: Bus
    nodes: IdentityNodes
    named: Callable[[], Set[str]]
    reach: Callable[[Revision], Awaitable[None]]
    is_recovering: Callable[[], bool] = bool
    _nodes_confirmed: int = 0
    """Revision of the node labels for which the agents were last awaited."""

    async def reserve(self, prefixes: Iterable[str]) -> None:
        """Allocate identities for prefixes, and wait until the nodes have applied the new ones.

        Raises:
            Refused, Unavailable: The allocation failed, so the policy must not be stored.
        """
        wanted = tuple(sorted(set(prefixes)))
        if not wanted:
            return
        named = self.named()
        new = tuple(prefix for prefix in wanted if prefix not in named)
        made = await self.bus.call(IDENTITY_PREFIXES, AllocatePrefixes(wanted))
        if new:
            await self._wait_propagated(new, made.revision)

    async def reserve_node_identities(self, desired: DesiredPolicies, prefixes: Iterable[str]) -> None:
        """Request the node identities that a change needs, and wait until the agents have them.

        Raises:
            Refused, Unavailable: The request to identity failed, so the change must not be stored.
        """
        criteria = {Criterion(CriterionKind.CIDR, prefix) for prefix in prefixes}
        for row in filter(None, desired.values()):
            criteria |= (
                await asyncio.to_thread(node_criteria_of, row) if has_unlisted_criteria(row) else node_criteria_of(row)
            )
        if not criteria:
            return
        made = await self.bus.call(IDENTITY_PREFIXES, AllocatePrefixes((), tuple(sorted(criteria))))
        if made.revision > self._nodes_confirmed:
            request = AwaitNodeAddresses(made.revision, WAIT_SECONDS)
            await self._call_all_nodes(AGENT_NODES_WAIT, request, request.timeout_seconds)
            self._nodes_confirmed = made.revision

    async def _wait_propagated(self, prefixes: tuple[str, ...], revision: Revision) -> None:
        if not await finishes_within(WAIT_SECONDS, self.reach(revision)):
            log.warning(
                "existing policies have not been updated with the new CIDR identities (revision %d) after %g s; "
                "continuing with the policy change anyway",
                revision,
                WAIT_SECONDS,
            )
        request = AwaitPrefixes(prefixes, WAIT_SECONDS)
        await self._call_all_nodes(AGENT_PREFIXES_WAIT, request, request.timeout_seconds)

    async def _call_all_nodes(self, call: Call[Q, Empty], request: Q, seconds: float) -> None:
        if self.is_recovering():
            return
        outcomes = await Fanout(self.bus, call, request).gather(self.nodes.nodes, seconds + 1)
        failed = [(node, error) for node, error in outcomes.items() if not isinstance(error, Empty)]
        for node, error in failed[:MAX_LOGGED_NODES]:
            log.warning("failed to confirm that node %s has applied the new CIDR prefixes: %s", node, error)
        if len(failed) > MAX_LOGGED_NODES:
            log.warning("failed to confirm the new CIDR prefixes on %d nodes in total", len(failed))
