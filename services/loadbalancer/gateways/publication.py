"""Publishes the three tables of gateways, and tells the leader's loops about changes."""

import asyncio
from collections import deque
from typing import Any, Final, TypeVar

from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.gateways import GATEWAY_STATUS, GATEWAY_WORKLOADS, GATEWAYS, gateway_shard
from cilia.contracts.principals import Role
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.tables import Table
from cilia.model.gateway import inputs
from cilia.runtime.concurrency.notify import Broadcast, Signal, Wakeup
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.barrier import Barrier
from cilia.table.publisher import TablePublisher
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.tables.derivation import ChangedRows

K = TypeVar("K")
V = TypeVar("V")

RECENT_STEPS: Final = 4096
_USER_INBOXES: Final = (f"_INBOX.{Role.ADMIN}.", f"_INBOX.{Role.OBSERVER}.")


class RecoveryGate:
    """Withholds the tables from components too, which would remove workloads that etcd lacks."""

    def __init__(self, barrier: Barrier) -> None:
        self._barrier = barrier

    async def verify(self, request: Msg) -> None:
        await self._barrier.verify(request)

    def withholds(self, request: Msg) -> bool:
        return self._barrier.is_recovering and not request.reply.startswith(_USER_INBOXES)

    async def wait_for(self) -> None:
        await self._barrier.wait_for()

    def checkpoint(self) -> Checkpoint:
        return self._barrier.checkpoint()


class _QuietPublisher(TablePublisher[K, V]):
    """A publisher that sends no beacons until gateways are used, or a client reads the table."""

    def __init__(self, bus: Bus, table: Table[K, V], used: asyncio.Event) -> None:
        super().__init__(bus, table)
        self._used = used
        self._snapshots.on_request = self._note_request

    def _note_request(self) -> None:
        self._used.set()
        self._record_activity()

    async def beacon(self) -> None:
        await self._used.wait()
        await super().beacon()


class GatewayPublisher:
    """The publishers, and the signals that wake the leader's loops.

    Attributes:
        tables: The publishers of the parts, the workloads and the statuses.
        reconfigured: Emits the ID of each gateway whose configuration or replicas have changed.
        records_due: Set when the leader's records about gateways may be outdated.
    """

    def __init__(self, bus: Bus) -> None:
        self._used = asyncio.Event()
        self._parts = _QuietPublisher(bus, GATEWAYS, self._used)
        self.tables: tuple[TablePublisher[Any, Any], ...] = (
            self._parts,
            _QuietPublisher(bus, GATEWAY_WORKLOADS, self._used),
            _QuietPublisher(bus, GATEWAY_STATUS, self._used),
        )
        self.workloads_changed, self.reconfigured, self.records_due = Broadcast(), Signal[[str]](), Wakeup()
        self._recent: deque[tuple[range, set[str]]] = deque()
        self._recent_after = 0

    def note_changes(
        self, step: Reset | Changes, tables: GatewayTables, changed: inputs.Changes, services: ChangedRows
    ) -> None:
        """Note what one step of etcd changed. The woken loops get the turn after its commit."""
        if tables.is_used:
            self._used.set()
        gateways = {key.gateway for key in changed.parts}
        if isinstance(step, Reset):
            self._recent, self._recent_after = deque(), step.revision
        elif gateways:
            self._recent.append((range(step.previous + 1, step.revision + 1), gateways))
            if len(self._recent) > RECENT_STEPS:
                self._recent_after = self._recent.popleft()[0][-1]
        if changed.workloads or isinstance(step, Reset):
            self.workloads_changed.notify()
        if tables.workloads:
            named = {*services.services, *(key.service for key in services.backends)}
            gateways = gateways | (tables.workloads.keys() & named)
        for gateway in gateways:
            self.reconfigured.emit(gateway)
        if (
            isinstance(step, Reset)
            or changed.workloads
            or (tables.is_used and not tables.stored_settings)
            or any(event.key.startswith(tables.keys) for event in step.events)
        ):
            self.records_due.set()

    def sequence_of(self, gateway: str) -> int:
        """Return the sequence from which on a gateway's configuration is as it is now."""
        return self._parts.changelog.heads.of(gateway_shard(gateway))

    def changed_by(self, revision: int) -> set[str] | None:
        """Return the gateways that a revision has changed; None if that is no longer known."""
        if revision <= self._recent_after:
            return None
        return next((gateways for revisions, gateways in reversed(self._recent) if revision in revisions), set())
