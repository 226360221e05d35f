"""Stores the gateways' admissions (:mod:`cilia.model.policy.engine.gateway_admissions`).

A gateway forwards the requests of any client that it does not know. A new admission is therefore
stored only after all replicas have confirmed the denials of its pods.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from functools import partial
from typing import Final, NamedTuple

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.gateway_denials import AGENT_DENIALS_WAIT, AwaitDenials, DenialsEnforced, admissions_record
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.gateway_admissions import Admission, encode_admissions
from cilia.model.policy.engine.gateways import select_replicas
from cilia.model.policy.engine.rules import Selector
from cilia.runtime.concurrency.notify import Broadcast, finishes_within
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import KvstoreError
from services.policy.gateways.computation import Admissions
from services.policy.resolution.informer import PolicyInformer

log = logging.getLogger(__name__)

CONFIRM_SECONDS: Final = 1.5
RETRY_SECONDS: Final = 0.5
_NONE: Final = frozenset[Admission]()


class AdmissionState(NamedTuple):
    """The result of one computation."""

    stored: Admissions
    wanted: Admissions
    revision: Revision = Revision(0)
    by_listener: frozenset[str] = frozenset()
    """The gateways that deny some client a backend only on some of their listeners."""

    @property
    def outdated(self) -> list[str]:
        """The gateways whose record must be written or deleted."""
        return sorted(e for e in self.stored.keys() | self.wanted.keys() if self.stored.get(e) != self.wanted.get(e))

    def find_outdated(self, engine: Engine, subjects: Collection[Identity]) -> list[str]:
        """Return the gateways whose admissions of some identities must change."""

        def concerns(gateway: str) -> bool:
            changed = {each.subject for each in self.stored.get(gateway, _NONE) ^ self.wanted.get(gateway, _NONE)}
            return any(each in subjects for e in changed for each in engine.select(Selector(e, is_subject=True)))

        return [*filter(concerns, self.outdated)]


class AdmissionWriter:
    """The leader's loop that writes the records.

    Args:
        state: Returns the latest computation's result. ``computed`` is notified when it changes.
    """

    def __init__(self, bus: Bus, informer: PolicyInformer, state: Callable[[], AdmissionState], computed: Broadcast):
        self._bus, self._informer, self._state, self._computed = bus, informer, state, computed

    async def run(self) -> None:
        """Keep the records up to date until cancelled. A silent node delays only its gateways."""
        tasks: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                state = self._state()
                tasks = {name: task for name, task in tasks.items() if not task.done()}
                for gateway in state.outdated:
                    tasks[gateway] = tasks.get(gateway) or group.create_task(self._update(gateway))
                await self._wait_for_next(state)

    async def _wait_for_next(self, state: AdmissionState) -> None:
        await self._computed.wait_until(lambda: self._state() is not state)

    async def _update(self, gateway: str) -> None:
        while (state := self._state()).stored.get(gateway) != state.wanted.get(gateway):
            try:
                await self._write(gateway, state)
            except (KvstoreError, Unavailable) as error:
                log.warning("failed to store which pods may connect to gateway %s, will retry: %s", gateway, error)
            await finishes_within(RETRY_SECONDS, self._wait_for_next(state))

    async def _write(self, gateway: str, state: AdmissionState) -> None:
        stored, safe = state.stored.get(gateway, _NONE), state.wanted.get(gateway, _NONE)
        if not (safe <= stored or await self._confirm(gateway, state)):
            safe &= stored
        latest = self._state()
        safe &= latest.wanted.get(gateway, _NONE)
        etcd, key = self._informer.etcd, admissions_record(self._informer.keys, gateway)
        if safe and safe != latest.stored.get(gateway):
            await etcd.put(key, encode_admissions(safe))
        elif not safe and gateway in latest.stored:
            await etcd.delete(key)

    async def _confirm(self, gateway: str, state: AdmissionState) -> bool:
        nodes = await self._informer.turns.run(partial(nodes_with_replicas, self._informer, gateway))
        fanout = Fanout(self._bus, AGENT_DENIALS_WAIT, AwaitDenials(state.revision))
        responses = await fanout.gather(nodes, CONFIRM_SECONDS)
        return all(
            isinstance(each := responses.get(node), DenialsEnforced)
            and not each.obstacle
            and (each.checks_listeners or gateway not in state.by_listener)
            for node in nodes
        )


def nodes_with_replicas(informer: PolicyInformer, gateway: str) -> set[NodeName]:
    """Return the nodes that run a gateway. Hold the engine's lock."""
    replicas = informer.resolver.current().select(select_replicas(gateway))
    return {node for each in replicas for node in informer.nodes.counts.get(each, ())}
