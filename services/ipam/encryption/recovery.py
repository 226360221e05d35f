"""Recovers the encryption plan from the nodes, after etcd was restored or has lost its data.

Each agent saves the plan that it follows, and sends that copy with its requests. If the stored plan
encrypts less, and no newer order explains the difference, then etcd is outdated. A node's copy can
only add encryption, and contributes no ports and no skipped nodes.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.encryption import AGENT_ENCRYPTION_PLAN, TARGETS, Phase, Plan, Step, strongest, weakest
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.messages import Empty
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Refused, TooContended, Unavailable
from services.ipam.cache import IpamCache
from services.ipam.encryption import steps
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.store import PlanStore
from services.ipam.errors import BadField
from services.ipam.grants import ATTEMPTS

log = logging.getLogger(__name__)

MAX_POLLED_NODES: Final = 16
"""Number of nodes that are asked for their copies. The nodes are at most one step apart."""
RESPONSE_SECONDS: Final = 0.8
JOIN_SECONDS: Final = 30.0
"""Time after a replica's start in which a new node must wait until an existing node responds. A
cluster that has never encrypted must be able to replace all its nodes.
"""
MAX_BACKOFF_SECONDS: Final = 10.0


def recover_plan(stored: Plan, copy: Plan, settings: Settings, stamp: steps.Stamp) -> Plan:
    """Return the stored plan, raised to the phase and the keys that a node must keep."""
    target = copy.target_after(stored)
    phase = weakest(copy.step.phase, target)
    has_older_keys = phase.includes(Phase.SENDING) and stored.step.key_step < copy.step.key_step
    if not (stored.weakens(copy) or has_older_keys):
        return stored
    if settings.phase and not settings.phase.includes(target):  # the setting is a standing order
        ordered = steps.with_order(stored, settings.phase, max(stamp.now_ns, copy.ordered_ns + 1))
        return recover_plan(steps.new_version(ordered, stamp), copy, settings, stamp)
    target = strongest(target, stored.target.phase)
    step = Step(strongest(phase, stored.step.phase), max(copy.step.key_step, stored.step.key_step))
    plan = settings.apply(steps.with_target(stored, target, key_step=step.key_step), stamp)
    if copy.ordered_ns > plan.ordered_ns:
        plan = steps.with_order(plan, plan.target.phase, copy.ordered_ns)
    plan = replace(plan, step=step, previous=step, revisions=(), changed_ns=stamp.now_ns, keys_ns=copy.keys_ns)
    return steps.new_version(plan, stamp)


class Recovery:
    """Compares the stored plan with the nodes' copies. Each replica has one.

    Args:
        has_saved_state: Returns True if etcd was rebuilt from the saved state, which has all
            orders. New nodes then wait for no existing node, because all of those may be gone.
    """

    def __init__(
        self,
        bus: Bus,
        store: PlanStore,
        cache: IpamCache,
        settings: Settings,
        has_saved_state: Callable[[], bool] = bool,
    ) -> None:
        self._has_saved_state = has_saved_state
        self._bus, self._store, self._cache, self._settings = bus, store, cache, settings
        self._clock = asyncio.get_running_loop().time
        self._started = self._clock()
        self._is_confirmed = False
        """The nodes were consulted. From then on, the replica's memory survives a restore."""

    async def compare(self, node: NodeName, copy: Plan | None) -> Plan:
        """Return the stored plan, after raising it to a node's copy if necessary.

        Raises:
            BadField: No ipam component can have written the copy.
            TooContended, Unavailable: The caller should retry.
        """
        _validate_plan(copy := copy or Plan())
        for _ in range(ATTEMPTS):
            stored, revision = await self._store.read()
            plan = recover_plan(stored, copy, self._settings, self._store.stamp())
            if plan == stored:
                return plan
            if await self._store.write(plan, revision):
                text = "etcd had an older encryption state (%s) than node %s (%s); continuing with phase %s"
                log.warning(text, stored.step.phase, node, copy.step.phase, plan.step.phase)
                return plan
        raise TooContended("recover the cluster's encryption state", ATTEMPTS)

    async def before_registration(self, request: RegisterNode) -> None:
        """Make sure that a registering node does not receive an outdated plan.

        Raises:
            Unavailable: The node is new, and no existing node has responded yet.
        """
        if request.encryption is None:
            return
        if request.encryption.step.phase.includes(Phase.SENDING):
            await self.compare(request.name, request.encryption)
        elif not await self.check_nodes(besides=request.name) and not self._has_saved_state():
            is_new = not request.incarnation and request.name not in self._cache.nodes
            if is_new and (self._clock() < self._started + JOIN_SECONDS or await self._was_switched_off()):
                reason = (
                    "no agent of an existing node has confirmed it yet; start one, or delete the nodes that are gone"
                )
                raise Unavailable("the cluster's encryption state", reason)

    async def _was_switched_off(self) -> bool:
        """Return True if the plan is off by an order that a lost, newer one may have replaced."""
        plan, _ = await self._store.read()
        return not self._settings.phase and plan.target.phase is Phase.OFF and bool(plan.orders)

    async def check_nodes(self, *, besides: str = "") -> bool:
        """Compare the plan with some nodes' copies, once. Return False if no node responds."""
        if not self._is_confirmed:
            names = [name for name in sorted(self._cache.agents) if name != besides]
            requested = random.sample(names, min(len(names), MAX_POLLED_NODES))
            if not requested:
                return True
            if any(await asyncio.gather(*map(self._check_node, requested))):
                self._is_confirmed = True
        return self._is_confirmed

    async def check_nodes_with_retry(self) -> None:
        """Consult the nodes until one responds, because an agent may not notice a restore."""
        backoff = Backoff(RESPONSE_SECONDS, MAX_BACKOFF_SECONDS)
        while not await self.check_nodes():
            await backoff.sleep()

    async def _check_node(self, node: NodeName) -> bool:
        with suppress(Refused, Unavailable, ValueError):
            copy = await self._bus.call_node(node, AGENT_ENCRYPTION_PLAN, Empty(), timeout=RESPONSE_SECONDS)
            await self.compare(node, copy)
            return True
        return False


def _validate_plan(copy: Plan) -> None:
    if copy.target.phase not in TARGETS:
        raise BadField("encryption.target.phase", copy.target.phase.value, "must be off, strict or nodes-strict")
    for field, value in (("step.key_step", copy.step.key_step), ("orders", copy.ordered_ns), ("keys_ns", copy.keys_ns)):
        if not 0 <= value < 1 << 62:
            raise BadField(f"encryption.{field}", str(value), "must be at least 0 and below 2^62")
