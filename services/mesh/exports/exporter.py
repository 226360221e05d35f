"""Writes the state that remote clusters read (the *export*) to the local etcd, on the leader.

A change is written immediately, or in the next transaction if one is in flight. The leader also
writes a periodic heartbeat (the *pulse*), which shows remote clusters that the export is complete.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Pulse
from cilia.contracts.principals import Role
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import collect, run_sliced
from cilia.runtime.diagnostics.metrics import Metrics, counter
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Compare, Etcd, Txn, absent, delete, put, unchanged
from cilia.store.kvstore.client import LARGE_READ_RETRIES
from cilia.store.kvstore.listing import Listing
from services.mesh.config import Config
from services.mesh.exports.backlog import Backlog, Write
from services.mesh.exports.shared_backends import SharedBackends

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.02
STARTUP_HEARTBEATS: Final = 3
"""Number of pulse intervals that a process skips at startup. If etcd was restored while all
components were down, that is only detected once agents report the revisions that they have seen.
"""
HEARTBEATS_PER_ROOT_WRITE: Final = 10
"""Number of pulses between two writes under the cluster's root prefix, while the export is idle."""


@dataclass(slots=True)
class ExportCounters:
    """Counts of the exporter's work."""

    writes: int = counter("records written to or removed from the state exported to other clusters")
    pulses: int = counter("heartbeats that tell other clusters that this cluster's exported state is complete")


@dataclass(kw_only=True, slots=True)
class Exporter:
    """Writes the export.

    Each transaction has three conditions, which ensure that the queued writes are based on what
    etcd really contains:

    - This replica is the leader.
    - The membership key is the one that this run wrote first. This fences writes of earlier runs.
    - This run's last write and last pulse are present, which detects a restore from a backup.
      Checking a deletion would not be enough, because the backup may predate the deleted row.

    The pulse is written with a transaction that empties the queue. It is outside the cluster's root
    prefix, so it triggers no local watch. It does advance etcd's revision, which components learn
    at different times, and agents wait for one component to reach another's revision. An occasional
    write under the root therefore brings all components to the same revision.

    Attributes:
        revision: Returns the etcd revision that the cache has reached.
        is_numbered: Returns True if the cluster has an ID. Without one, its rows are unusable.
        is_current: Returns True if the replica's connections to etcd and the bus are healthy, and
            etcd has the cluster's complete state.
        has_backends: Returns True if the backends are complete after etcd has lost data. The first
            pulse waits for that, because the previous export that would stand in for them is lost.
    """

    etcd: Etcd
    keys: Keys
    config: Config
    leader_fence: Compare
    backlog: Backlog
    shares: SharedBackends
    revision: Callable[[], int]
    is_numbered: Callable[[], bool]
    is_current: Callable[[], bool]
    has_backends: Callable[[], bool] = lambda: True
    counters: ExportCounters = field(default_factory=ExportCounters)
    _started: float = field(default_factory=lambda: asyncio.get_running_loop().time())
    _fences: dict[str, Compare] = field(default_factory=dict)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the exporter's metrics."""
        metrics.count("mesh_export", self.counters)
        metrics.gauge(
            "mesh_export_backlog", "changes waiting to be exported to other clusters", lambda: len(self.backlog)
        )
        metrics.gauges(
            "cilia_mesh_export_rows",
            "nodes, identities, endpoints and backends that this cluster exports, by kind",
            lambda: [({"kind": kind}, count) for kind, count in asdict(self.backlog.counts).items()],
        )

    async def run(self) -> None:
        """Export until cancelled, or until etcd is restored from a backup.

        Raises:
            Unavailable: etcd does not respond, or a fence failed. The caller should restart it.
        """
        wakeup, history, clock = Wakeup(), self.etcd.history, asyncio.get_running_loop().time
        self.backlog.on_change = wakeup.set
        try:
            last = await self._adopt_stored_export()
            pulse = Pulse(history + 1, last.count + 1, secrets.token_hex(8))
            due = max(self._started + STARTUP_HEARTBEATS * self.config.pulse_seconds, clock())
            if last.epoch != pulse.epoch:
                log.warning(
                    "etcd was restored: "
                    "waiting %g s before telling remote clusters that this cluster's exported state is complete",
                    self.config.restore_seconds,
                )
                due = max(due, clock() + self.config.restore_seconds)
            while self.etcd.history == history and self.is_numbered():
                writes = self._take_writes()
                self.counters.writes += len(writes)
                if clock() >= due and self._is_complete(is_restored=last.epoch != pulse.epoch):
                    last = pulse
                    if not writes and not pulse.count % HEARTBEATS_PER_ROOT_WRITE:
                        writes.append((self.keys.progress(Role.MESH), b""))
                    writes.append((self.keys.export.pulse, msgspec.json.encode(pulse)))
                    pulse, due = replace(pulse, count=pulse.count + 1), clock() + self.config.pulse_seconds
                    self.counters.pulses += 1
                await (self._write(writes) if writes else wakeup.wait(max(due - clock(), POLL_SECONDS)))
        finally:
            self.backlog.end()

    def _is_complete(self, *, is_restored: bool) -> bool:
        is_written = not self.backlog and not self.backlog.is_held
        return is_written and self.is_current() and (not is_restored or self.has_backends())

    async def _adopt_stored_export(self) -> Pulse:
        """Adopt the export that is stored in etcd, and return its last pulse."""
        export = self.keys.export
        while not self.is_numbered():  # noqa: ASYNC110 - the cluster may never get an ID
            await asyncio.sleep(min(self.config.pulse_seconds, 10 * POLL_SECONDS))
        now = await self.etcd.put(self.keys.progress(Role.MESH), b"")
        while self.revision() < now:  # noqa: ASYNC110 - a stale cache would undo the previous leader's writes
            await asyncio.sleep(POLL_SECONDS)
        self._fences.clear()
        await self._write([(export.membership, self.backlog.wanted[export.membership])])
        stored = Listing()
        async for page, _ in self.etcd.pages(export.root, retries=LARGE_READ_RETRIES):
            await run_sliced(stored.extend(page))
        backends = ((each.key.removeprefix(export.backends), each.value) for each in stored.below(export.backends))
        self.shares.keep_previous_exports(dict(await run_sliced(collect(backends))))
        await run_sliced(self.backlog.begin((each.key, each.value) for each in stored))
        pulse = next((each.value for each in stored.below(export.pulse) if each.key == export.pulse), b"")
        try:
            return msgspec.json.decode(pulse, type=Pulse)
        except msgspec.DecodeError:
            return Pulse(1, 0)

    def _take_writes(self) -> list[Write]:
        """Return the writes of one transaction, leaving space for the pulse and for framing."""
        limits = self.etcd.limits.group
        return self.backlog.take(limits.operations - 1, limits.size_bytes // 2)

    async def _write(self, writes: list[Write]) -> None:
        operations = [delete(key) if value is None else put(key, value) for key, value in writes]
        outcome = await self.etcd.txn(Txn((self.leader_fence, *self._fences.values()), operations))
        if not outcome.succeeded:
            raise Unavailable(
                Role.MESH,
                "this replica is no longer the leader, or another writer changed the state exported to remote clusters",
            )
        if writes[0][0] == self.keys.export.membership:
            self._fences["run"] = unchanged(writes[0][0], outcome.revision)
        key, value = writes[-1]
        self._fences["last"] = absent(key) if value is None else unchanged(key, outcome.revision)
        if key == self.keys.export.pulse:
            self._fences["pulse"] = self._fences.pop("last")
