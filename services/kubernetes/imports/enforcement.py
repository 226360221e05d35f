"""Polls the policy component for the number of nodes that enforce each policy.

The result goes into the policy's status in Kubernetes. A changed policy is polled immediately, and
then with backoff until all nodes enforce it. Other policies are polled in turn at a fixed rate,
because the pods that they select come and go. A node or pod event therefore never triggers a status
write directly.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from cilia.bus import Bus
from cilia.contracts.inspection import POLICY_STATES, InspectPolicies, PolicyState, PolicyStates, Spread
from cilia.contracts.kinds import KINDS, kind_of
from cilia.model.policy.language import enforcement
from cilia.runtime.errors import Refused, Unavailable
from services.kubernetes.imports.batch_queue import BatchQueue
from services.kubernetes.imports.inventory import Inventory

log = logging.getLogger(__name__)

POLLED_KINDS: Final = frozenset(name for name, kind in KINDS.items() if "InForce" in kind.status)
BATCH_SIZE: Final = 500
RESPONSE_SECONDS: Final = 20.0
GRACE_SECONDS: Final = 3.0
"""Grace period before a policy is reported as pending. Most policies are enforced by then."""
SETTLE_SECONDS: Final = 10.0
"""Time in which objects that were applied together arrive. Their order is not defined."""
SWEEP_SECONDS: Final = 30.0
"""Delay between two passes over all policies."""
SWEPT_PER_SECOND: Final = 10


class EnforcementState(NamedTuple):
    """A stored policy's state, and the number of nodes that enforce it."""

    state: PolicyState
    spread: Spread


class EnforcementStates:
    """The enforcement state of the stored policies whose kind has a status.

    Args:
        found: Called with the key of each policy whose state has changed.

    Attributes:
        findings: The states by key. A changed policy has none until there is a result to report.
    """

    def __init__(self, bus: Bus, inventory: Inventory, found: Callable[[str], None]) -> None:
        self._bus, self._inventory, self._found = bus, inventory, found
        self.findings: dict[str, EnforcementState] = {}
        self._since: dict[str, float] = {}
        self._rounds = BatchQueue(BATCH_SIZE)
        self._clock = asyncio.get_running_loop().time

    def schedule_poll(self, key: str) -> None:
        """Schedule a poll after a stored object has changed."""
        if key == enforcement.KEY:
            for each in self._since:
                self._rounds.add(each)
        elif kind_of(key) in POLLED_KINDS:
            self._rounds.forget(key)
            self.findings.pop(key, None)
            self._since.pop(key, None)
            if key in self._inventory.stored:
                self._since[key] = self._clock()
                self._rounds.add(key)

    async def run(self) -> None:
        """Poll the state of the queued policies until cancelled."""
        await self._inventory.reach_in_time(1)
        while True:
            keys = await self._rounds.take()
            for first in range(0, len(keys), BATCH_SIZE):
                await self._poll_states(keys[first : first + BATCH_SIZE])

    async def sweep(self) -> None:
        """Queue all policies for polling, round-robin, until cancelled."""
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            keys = [*self.findings]
            for first in range(0, len(keys), SWEPT_PER_SECOND):
                for key in keys[first : first + SWEPT_PER_SECOND]:
                    self._rounds.add(key)
                await asyncio.sleep(1)

    async def _poll_states(self, keys: Sequence[str]) -> None:
        stored = self._inventory.stored
        revisions = {key: stored[key].revision for key in keys if key in stored}
        if not revisions:
            return
        newest = max(*revisions.values(), self._inventory.enforcement)
        try:
            request = InspectPolicies(tuple(revisions), newest, counts_nodes=True)
            reply = await self._bus.call(POLICY_STATES, request, timeout=RESPONSE_SECONDS)
        except (Unavailable, Refused) as error:
            log.info("failed to query the enforcement status of policies, will retry: %s", error)
            reply = PolicyStates({})
        for key, revision in revisions.items():
            if key in stored and stored[key].revision == revision:
                self._record_state(
                    key, EnforcementState(reply.states[key], reply.spreads[key]) if key in reply.spreads else None
                )

    def _record_state(self, key: str, found: EnforcementState | None) -> None:
        age = self._clock() - self._since[key]
        may_change = found is None or found.spread.late or (found.state.warnings and age < SETTLE_SECONDS)
        (self._rounds.retry if may_change else self._rounds.forget)(key)
        if found is None or (found.spread.late and age < GRACE_SECONDS):
            return
        if self.findings.get(key) != found:
            self.findings[key] = found
            self._found(key)
