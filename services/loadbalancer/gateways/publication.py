"""Publishes the three tables of gateways, once NATS permits them."""

import asyncio
from collections import deque
from typing import Final, TypeVar

from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.gateways import GATEWAY_STATUS, GATEWAY_WORKLOADS, GATEWAYS, gateway_shard
from cilia.contracts.principals import Role
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.tables import Table
from cilia.model.gateway import inputs
from cilia.runtime.concurrency.notify import Broadcast, Signal
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.informer import commit_step
from cilia.store.replica.optional_tables import OptionalTables
from cilia.table.publisher import TablePublisher

K = TypeVar("K")
V = TypeVar("V")

GATEWAYS_NOT_PERMITTED: Final = "gateways have no effect until 'cilia pki init' updates the NATS permissions"
RECENT_STEPS: Final = 4096
_USER_INBOXES: Final = (f"_INBOX.{Role.ADMIN}.", f"_INBOX.{Role.OBSERVER}.")


class _RecoveryGate:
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


class GatewayPublisher(OptionalTables):
    """The publishers.

    Attributes:
        reconfigured: Emits the ID of each gateway whose configuration or replicas have changed.
    """

    def __init__(self, bus: Bus, barrier: Barrier) -> None:
        self._used = asyncio.Event()
        self._parts = _QuietPublisher(bus, GATEWAYS, self._used)
        self._workloads = _QuietPublisher(bus, GATEWAY_WORKLOADS, self._used)
        self._statuses = _QuietPublisher(bus, GATEWAY_STATUS, self._used)
        super().__init__(bus, self._parts, self._workloads, self._statuses)
        self.guard(_RecoveryGate(barrier))
        self.workloads_changed, self.reconfigured = Broadcast(), Signal[[str]]()
        self._recent: deque[tuple[range, set[str]]] = deque()
        self._recent_after = 0

    def commit(self, changed: inputs.Changes, step: Reset | Changes, epoch: int, *, is_used: bool) -> None:
        """Commit the rows that one step of etcd changed."""
        if is_used:
            self._used.set()
        commit_step(self._parts, changed.parts, step, epoch)
        commit_step(self._workloads, changed.workloads, step, epoch)
        commit_step(self._statuses, changed.statuses, step, epoch)
        gateways = {key.gateway for key in changed.parts}
        if isinstance(step, Reset):
            self._recent, self._recent_after = deque(), step.revision
        elif gateways:
            self._recent.append((range(step.previous + 1, step.revision + 1), gateways))
            if len(self._recent) > RECENT_STEPS:
                self._recent_after = self._recent.popleft()[0][-1]
        if changed.workloads or isinstance(step, Reset):
            self.workloads_changed.notify()
        for gateway in gateways:
            self.reconfigured.emit(gateway)

    def sequence_of(self, gateway: str) -> int:
        """Return the sequence from which on a gateway's configuration is as it is now."""
        return self._parts.changelog.heads.of(gateway_shard(gateway))

    def changed_by(self, revision: int) -> set[str] | None:
        """Return the gateways that a revision has changed; None if that is no longer known."""
        if revision <= self._recent_after:
            return None
        return next((gateways for revisions, gateways in reversed(self._recent) if revision in revisions), set())
