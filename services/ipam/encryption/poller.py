"""Asks each agent to apply the cluster's current WireGuard state, until the agent confirms."""

import asyncio
from collections.abc import Set
from typing import Final

from cilia.bus import Bus
from cilia.contracts.encryption import AGENT_ENCRYPTION_SYNC, NodeEncryption, Phase, Plan, Step, SyncEncryption
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from services.ipam.cache import IpamCache

CONCURRENCY: Final = 256
"""Maximum concurrent requests to responsive agents. Other agents have a separate, equal limit."""
TIMEOUT_SECONDS: Final = 3.0
FIRST_BACKOFF_SECONDS: Final = 0.05
MAX_BACKOFF_SECONDS: Final = 2.0
MAX_SKIPPED_BACKOFF_SECONDS: Final = 10.0
MAX_REASON_LENGTH: Final = 500
PENDING: Final = "its agent has not applied the current encryption step yet"
PENDING_TRIAL: Final = "its agent has not probed the new path yet"


class Poller:
    """The acknowledgements of one version at a time, with one task for each lagging node."""

    def __init__(self, bus: Bus, cache: IpamCache, group: asyncio.TaskGroup) -> None:
        self._bus = bus
        self._cache = cache
        self._group = group
        self._plan = Plan()
        self._skipped: frozenset[str] = frozenset()
        self._tasks: dict[NodeName, asyncio.Task[None]] = {}
        self._semaphore = asyncio.Semaphore(CONCURRENCY)
        self._slow_semaphore = asyncio.Semaphore(CONCURRENCY)
        self.lagging: dict[NodeName, str] = {}
        """The polled nodes that have not acknowledged, with the reason."""
        self.trial: Step | None = None
        """The step whose path the nodes must probe before they count as having acknowledged."""
        self.blocked: set[NodeName] = set()
        """The lagging nodes whose probes have failed."""
        self._was_blocked = False

    def poll(self, plan: Plan, nodes: Set[NodeName], trial: Step | None = None) -> None:
        """Poll exactly these nodes. An acknowledgement counts until the version or trial changes.

        All nodes repeat a trial that had failed, because the user has changed firewalls since.
        """
        is_repaired = self._was_blocked and self.lagging.keys() <= self._skipped
        is_same = (plan.version, trial) == (self._plan.version, self.trial) and not is_repaired
        self._was_blocked &= is_same
        for name in self._tasks.keys() - (nodes if is_same else set()):
            self.blocked.discard(name)
            self._tasks.pop(name).cancel()
            self.lagging.pop(name, None)
        self._plan, self._skipped, self.trial = plan, frozenset(plan.skipped), trial
        for name in nodes - self._tasks.keys():
            self.lagging[name] = PENDING if trial is None else PENDING_TRIAL
            self._tasks[name] = self._group.create_task(self._sync(name))

    async def _sync(self, name: NodeName) -> None:
        is_slow = name in self._skipped or name in self._cache.stale
        max_delay = MAX_SKIPPED_BACKOFF_SECONDS if name in self._skipped else MAX_BACKOFF_SECONDS
        backoff = Backoff(FIRST_BACKOFF_SECONDS, max_delay)
        while True:
            is_blocked = False
            async with self._slow_semaphore if is_slow else self._semaphore:
                try:
                    state = await self._request_sync(name)
                    reason = await self._find_wait_reason(name, state)
                    is_blocked = bool(state and state.trial and state.trial.is_blocked)
                except Unavailable as error:
                    reason, is_slow = f"its agent does not respond: {error.reason}", True
                except (Refused, ValueError) as error:
                    reason = f"its agent failed to apply the current encryption step: {error}"
            (self.blocked.add if is_blocked else self.blocked.discard)(name)
            self._was_blocked |= is_blocked
            if not reason:
                break
            self.lagging[name] = reason[:MAX_REASON_LENGTH]
            await backoff.sleep()
        del self.lagging[name]
        self._cache.encryption.changed.set()

    async def _find_wait_reason(self, name: NodeName, state: NodeEncryption | None) -> str:
        """Return why the leader must wait for a node; empty if it need not."""
        if state is None:
            return "" if self._has_nothing_to_disable(name) else "its agent is not running, or not connected to NATS"
        if state.version == self._plan.version:
            return state.trial.problem if state.trial else ""
        if self._plan.step.phase is not Phase.OFF and self._has_nothing_to_disable(name):
            return ""
        return state.waiting or PENDING

    async def _request_sync(self, name: NodeName) -> NodeEncryption | None:
        request = SyncEncryption(self._plan.version, None if name in self._skipped else self.trial)
        try:
            return await self._bus.call_node(name, AGENT_ENCRYPTION_SYNC, request, timeout=TIMEOUT_SECONDS)
        except NoResponders:
            return None

    def _has_nothing_to_disable(self, name: NodeName) -> bool:
        """Return True if the target is OFF and the node, having no key, encrypts no traffic."""
        row = self._cache.nodes.get(name)
        return self._plan.target.phase is Phase.OFF and not (row and row.wireguard)
