"""A fake etcd server, which adds RPCs, watches, lease expiry and a disk to :mod:`.store`.

The response to a write waits for a simulated disk sync. The disk survives a restart of the server.
A backup of it can be restored, which moves revisions backwards.
"""

import asyncio
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any, Final

import grpc

from cilia.store.kvstore.schema import message
from laboratory.simulation.servers.store import EtcdError, Store

SYNC_SECONDS: Final = 0.001
"""Time of a write to a healthy disk, about."""
PROGRESS_SECONDS: Final = 600.0
"""Interval of watch progress notifications."""
LEASE_TICK_SECONDS: Final = 0.5
Deliver = Callable[[Any], None]
"""Takes a WatchResponse."""


@dataclass(eq=False)
class Watch:
    """A watch of a key range. ``next_revision`` is the first revision not yet sent."""

    key: bytes
    end: bytes
    next_revision: int
    deliver: Deliver
    start_revision: int = 0


@dataclass
class Disk:
    """State that survives a restart of the server.

    Attributes:
        sync_seconds: Duration of a write.
        is_full: Puts and lease grants are rejected.
    """

    store: Store = field(default_factory=Store)
    sync_seconds: float = SYNC_SECONDS
    is_full: bool = False
    cluster_id: int = 1


class EtcdServer:
    """An etcd over a disk. ``run`` is the program of its process.

    Args:
        chance: Names leases, and orders the events of one revision, which etcd leaves open.
    """

    def __init__(self, disk: Disk, chance: Random, clock: Callable[[], float]) -> None:
        self.disk = disk
        self.watches: dict[Watch, None] = {}
        self.calls = 0
        self._chance = chance
        self._clock = clock
        self._synced = 0.0
        self._numbers = count(1)
        self._calls: Mapping[str, Callable[[Any], Any]] = {
            "KV/Range": self._range,
            "KV/Txn": self._txn,
            "KV/Compact": self._compact,
            "Maintenance/Status": self._status,
            "Lease/LeaseGrant": self._grant,
            "Lease/LeaseKeepAlive": self._keep_alive,
            "Lease/LeaseRevoke": self._revoke_lease,
            "Lease/LeaseTimeToLive": self._time_to_live,
        }
        self._ends = {lease: clock() + seconds for lease, seconds in disk.store.leases.items()}

    @property
    def store(self) -> Store:
        """The state machine."""
        return self.disk.store

    async def run(self) -> None:
        """Expire leases, and send progress notifications."""
        told = self._clock()
        while True:
            await asyncio.sleep(LEASE_TICK_SECONDS)
            if self._clock() - told >= PROGRESS_SECONDS:
                told = self._clock()
                for watch in self.watches:
                    watch.deliver(self._response())
            for lease in [lease for lease, ends in self._ends.items() if ends <= self._clock()]:
                self._revoke(lease)

    def call(self, method: str, request: Any) -> tuple[Any, float]:
        """Answer a call.

        Returns:
            The response, and the seconds until it is on disk.

        Raises:
            EtcdError: It is refused.
        """
        self.calls += 1
        before = self.store.revision
        response = self._calls[method](request)
        response.header.revision = self.store.revision
        response.header.cluster_id = self.disk.cluster_id
        if self.store.revision == before:
            return response, 0.0
        if self._synced - self._clock() <= self.disk.sync_seconds:  # else it joins the next sync
            self._synced = max(self._clock(), self._synced) + self.disk.sync_seconds
        self._clock_watches()
        return response, self._synced - self._clock()

    def watch(self, request: Any, deliver: Deliver) -> Watch:
        """Begin a watch, as a WatchCreateRequest says, and confirm it."""
        start = request.start_revision
        watch = Watch(request.key, request.range_end, start or self.store.revision + 1, deliver, start)
        deliver(self._response(created=True))
        self.watches[watch] = None
        self._catch_up(watch)
        return watch

    def has_started(self, watch: Watch) -> bool:
        """Return true from the watch's start revision on; newer etcd reports progress only then."""
        return watch.start_revision <= self.store.revision

    def progress(self) -> Any:
        """Answer a WatchProgressRequest."""
        return self._response(watch_id=-1)

    # calls

    def _range(self, request: Any) -> Any:
        return self.store.range(request)

    def _txn(self, request: Any) -> Any:
        if self.disk.is_full and _writes(request):
            raise EtcdError(grpc.StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
        return self.store.txn(request)

    def _compact(self, request: Any) -> Any:
        self.store.compact(request.revision)
        return message("CompactionResponse")()

    def _status(self, _request: Any) -> Any:
        return message("StatusResponse")(version="3.6.0")

    def _grant(self, request: Any) -> Any:
        if self.disk.is_full:
            raise EtcdError(grpc.StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
        lease = request.ID or self._chance.getrandbits(62)
        self.store.grant(lease, request.TTL)
        self._ends[lease] = self._clock() + request.TTL
        return message("LeaseGrantResponse")(ID=lease, TTL=request.TTL)

    def _keep_alive(self, request: Any) -> Any:
        seconds = self.store.leases.get(request.ID, 0)
        if seconds:
            self._ends[request.ID] = self._clock() + seconds
        return message("LeaseKeepAliveResponse")(ID=request.ID, TTL=seconds)

    def _revoke_lease(self, request: Any) -> Any:
        self._revoke(request.ID)
        return message("LeaseRevokeResponse")()

    def _time_to_live(self, request: Any) -> Any:
        seconds = int(self._ends.get(request.ID, self._clock() - 1) - self._clock())
        granted = self.store.leases.get(request.ID, 0)
        return message("LeaseTimeToLiveResponse")(ID=request.ID, TTL=seconds if granted else -1, grantedTTL=granted)

    # its loops

    def _revoke(self, lease: int) -> None:
        self.store.revoke(lease)
        del self._ends[lease]
        self._clock_watches()

    def _clock_watches(self) -> None:
        for watch in list(self.watches):
            self._catch_up(watch)

    def _catch_up(self, watch: Watch) -> None:
        """Send a watch its pending events, one revision at a time."""
        if watch.next_revision < self.store.compacted:
            self.watches.pop(watch, None)
            watch.deliver(self._response(canceled=True, compact_revision=self.store.compacted))
            return
        if watch.next_revision > self.store.revision:
            return
        by_revision: dict[int, list[Any]] = {}
        for event in self.store.events(watch.next_revision, watch.key, watch.end):
            by_revision.setdefault(event.kv.mod_revision, []).append(event)
        watch.next_revision = self.store.revision + 1
        for events in by_revision.values():
            self._chance.shuffle(events)
            watch.deliver(self._response(events=events))

    def _response(self, **fields: Any) -> Any:
        response = message("WatchResponse")(**fields)
        response.header.revision = self.store.revision
        return response


def back_up(disk: Disk) -> Store:
    """Return a copy of what is on disk, to be restored as ``disk.store``."""
    return deepcopy(disk.store)


def _writes(request: Any) -> bool:
    """Return True if either branch contains a put. A full etcd rejects such a transaction."""
    return any(
        _writes(op.request_txn)
        if op.WhichOneof("request") == "request_txn"
        else op.WhichOneof("request") == "request_put"
        for op in (*request.success, *request.failure)
    )
