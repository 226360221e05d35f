"""Copies one remote cluster's nodes, identities, endpoints and backends into the local etcd.

At startup, the records that were imported earlier are processed as if the remote cluster had just
sent them. A new leader therefore writes only differences. It also applies the allowed ranges and
the timeouts to those records, even if the remote cluster is unreachable.
"""

import asyncio
import functools
import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from cilia.contracts.mesh import Reach, Remote, Standing, endpoints_at
from cilia.contracts.mesh_service import RemoteReport
from cilia.contracts.tables import Node
from cilia.runtime.process.lifecycle import supervise
from services.mesh.config import Config
from services.mesh.imports.admission import Admission, NodeAddresses, Rows
from services.mesh.imports.bounds import ImportBounds
from services.mesh.imports.dial import Dial, Dialler
from services.mesh.imports.follower import ExportWatcher, Inbox, WatchStatus
from services.mesh.imports.locator import Locator
from services.mesh.imports.metrics import Counters
from services.mesh.imports.quota import READ_RATE_FACTOR, Quota, TokenBucket, max_held_bytes
from services.mesh.imports.remote_gateways import RemoteGateways
from services.mesh.imports.renewal import Renewal
from services.mesh.imports.rows import Kind, as_exported, kind_of, unknown_pod_identity
from services.mesh.imports.store import Store
from services.mesh.imports.sync_buffer import Step
from services.mesh.imports.time_slicer import TimeSlicer
from services.mesh.imports.timers import TICK_SECONDS, Timers

log = logging.getLogger(__name__)

MAX_CONCURRENT_LISTS: Final = 8
MAX_REVALIDATIONS: Final = 2
MAX_REFUSALS: Final = 10
"""Maximum number of refused rows that a report lists."""
EVALUATION_COST_BYTES: Final = 20
"""Rate-limit cost of evaluating one row, in bytes. One change can trigger many evaluations."""
NOT_READ_MESSAGE: Final = "the cluster's exported state has not been read yet"
_EXPIRING_KINDS: Final = (Kind.ENDPOINTS, Kind.BACKENDS)


@dataclass(frozen=True, slots=True)
class SharedResources:
    """The resources that all importers share.

    Attributes:
        dial: Returns the function that connects, given a connection's default dialler.
        lists: Limits concurrent page reads from remote clusters.
        slow_lists: A separate limit for clusters that have responded slowly.
        recalls: Limits concurrent reads of stored rows from the local etcd.
        searches: Lets one importer at a time search a cluster's nodes for gateways.
    """

    config: Config
    addresses: NodeAddresses
    dial: Callable[[Dialler], Dial]
    gateways: RemoteGateways
    searches: asyncio.Semaphore = field(default_factory=asyncio.Semaphore)
    lists: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MAX_CONCURRENT_LISTS))
    slow_lists: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MAX_CONCURRENT_LISTS))
    recalls: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MAX_REVALIDATIONS))
    turns: TimeSlicer = field(default_factory=TimeSlicer)


class Importer:
    """Import of one remote cluster, for as long as its connection and its bounds are the same."""

    def __init__(
        self, remote: Remote, bounds: ImportBounds, *, store: Store, commons: SharedResources, counters: Counters
    ) -> None:
        config = commons.config
        self.bounds = bounds
        self._remote = remote
        self._store = store
        self._resources = commons
        self._counters = counters
        self._admission = Admission(bounds, Quota(config), commons.addresses)
        self._allowance = TokenBucket(config.most_bytes_per_second, 2 * config.most_bytes)
        self._inbox = Inbox(max_held_bytes(config))
        self._timers = Timers(remote, Standing(), config.silent_seconds)
        self._news = WatchStatus()
        self._dialler = Dialler(remote, None)
        self._expires_ns = 0
        self._renewal = Renewal(store, self._announced_gateways)
        self._unwritten: Rows = {}
        self._wholes_written = 0

    @property
    def is_synced(self) -> bool:
        """Whether this importer has stored a complete export."""
        return self._wholes_written > 0

    def report(self) -> RemoteReport:
        """Return the remote cluster's status."""
        timers, admission = self._timers, self._admission
        refusals = admission.refusals(MAX_REFUSALS)
        counts, refused = admission.counts, len(admission.refused)
        return RemoteReport(
            remote=self._remote,
            standing=timers.standing,
            counts=counts,
            age_seconds=timers.age_seconds,
            refused=refused,
            refusals=refusals,
            expires_ns=self._expires_ns,
            gateways=self._announced_gateways(),
            renewal_problem=self._renewal.problem,
        )

    def _announced_gateways(self) -> tuple[str, ...]:
        announced = self._resources.gateways.of(self.bounds.membership.name).addresses
        return endpoints_at(announced, self._remote.endpoints[0]) if announced else ()

    def recheck_address(self, address: int) -> None:
        """Schedule the re-evaluation of the rows that depend on a node address."""
        if self._admission.recheck_address(address):
            self._inbox.wakeup.set()

    def close(self) -> None:
        """Release the addresses of the remote cluster's nodes."""
        self._admission.close()

    async def open(self) -> None:
        """Load the stored status, and claim the stored nodes' addresses before importers start.

        Raises:
            Unavailable: The local etcd does not respond.
        """
        status, secret = await self._store.open()
        self._timers = Timers(self._remote, status, self._resources.config.silent_seconds)
        self._dialler = Dialler(self._remote, secret, functools.cache(self._store.decrypt))  # its key may be retired
        self._expires_ns = self._dialler.expires_ns()
        if status.reach is Reach.REFUSED:
            self._news.contradiction = status.reason
        self._news.trouble = status.reason or NOT_READ_MESSAGE
        await self._revalidate_stored([Kind.NODES])

    async def run(self) -> None:
        """Import until cancelled.

        Raises:
            Unavailable: The local etcd does not respond to the initial reads.
        """
        async with self._resources.recalls:
            await self._revalidate_stored([each for each in Kind if each is not Kind.NODES])
        config = self._resources.config
        follower = ExportWatcher(
            bounds=self.bounds,
            locator=Locator(
                dialler=self._dialler,
                dial=self._resources.dial,
                gateways=self._resources.gateways,
                nodes=self._node_addresses,
                searches=self._resources.searches,
            ),
            inbox=self._inbox,
            news=self._news,
            lists=self._resources.lists,
            slow_lists=self._resources.slow_lists,
            turns=self._resources.turns,
            counters=self._counters,
            max_bytes=max_held_bytes(config),
            allowance=TokenBucket(READ_RATE_FACTOR * config.most_bytes_per_second, 2 * max_held_bytes(config)),
        )
        loops = {"rows": lambda: self._write_updates(follower), "timers": self._run_timers, "follower": follower.run}
        await supervise({**loops, "renewal": lambda: self._renewal.run(self._dialler)}, stop=asyncio.Event())

    def _node_addresses(self) -> list[str]:
        rows = (row for key, row in self._admission.admitted.items() if key.startswith(Kind.NODES))
        return [msgspec.json.decode(row.value, type=Node).ipv4 for row in rows]

    async def _revalidate_stored(self, kinds: Iterable[Kind]) -> None:
        """Revalidate the stored rows, and queue writes for those that must change or be deleted."""
        stored, cluster = await self._store.read(kinds), self.bounds.membership.name
        unknown, labels = unknown_pod_identity(self.bounds)
        if Kind.IDENTITIES in kinds and stored.pop(unknown, None) != labels:
            self._unwritten[unknown] = labels
        offered = {key: as_exported(cluster, key, value) for key, value in stored.items()}
        admitted = await self._resources.turns.run_job(self._admission.apply_changes(offered))
        wanted = dict.fromkeys(stored) | admitted
        self._unwritten |= {key: value for key, value in wanted.items() if value != stored.get(key, b"")}

    async def _write_updates(self, follower: ExportWatcher) -> None:
        """Write each update immediately. Updates that arrive during a write are batched."""
        await self._store.write(self._unwritten)
        self._unwritten, capacity, was_forgotten = {}, self._store.capacity, False
        while True:
            if not self._inbox:
                await self._inbox.wakeup.wait()
            is_forgotten = self._timers.is_forgotten and not self._news.has_pulsed
            if is_forgotten and not was_forgotten:
                follower.start_over()
                step = Step(rows={key: None for key in self._admission.offered if kind_of(key) in _EXPIRING_KINDS})
            else:
                step = self._inbox.take(capacity.operations, capacity.size_bytes)
            was_forgotten = is_forgotten
            await self._apply(step)
            if step.rows and self._admission.held_bytes > follower.max_bytes:
                follower.start_over()  # a new list shows whether it is still too large

    async def _apply(self, step: Step) -> None:
        admission, wholes, judged = self._admission, self._news.wholes, self._admission.judged
        rows = dict.fromkeys(admission.offered) | step.rows if step.is_whole else step.rows
        changes = await self._resources.turns.run_job(admission.apply_changes(rows))
        await self._store.write(changes)
        self._counters.changes += len(changes)
        self._wholes_written = wholes
        cost = sum(len(key) + len(value or b"") for key, value in changes.items())
        cost += (admission.judged - judged) * EVALUATION_COST_BYTES
        waited = await self._allowance.spend(cost)
        self._counters.throttled_seconds += waited

    async def _run_timers(self) -> None:
        clock, timers, news = asyncio.get_running_loop().time, self._timers, self._news
        then = clock()
        while True:
            previous, was_forgotten, now = timers.standing, timers.is_forgotten, clock()
            # A cluster becomes ready only once its rows are stored, so that users can wait for
            # that.
            has_pulsed = news.has_pulsed and (previous.reach is Reach.READY or self._wholes_written == news.wholes)
            news.has_pulsed &= not has_pulsed
            timers.tick(
                now - then,
                has_pulsed=has_pulsed,
                contradiction=news.contradiction,
                trouble=news.trouble,
                now_ns=time.time_ns(),
            )
            then = now
            if timers.standing.reach is not previous.reach:
                log.info("cluster %s is now %s", self.bounds.membership.name, timers.standing.reach)
            if timers.is_forgotten or was_forgotten:
                self._inbox.wakeup.set()
            await (self._store.remove() if timers.has_left else self._store.write_status(timers.standing))
            await asyncio.sleep(TICK_SECONDS)
