"""Garbage-collects conntrack entries that have timed out or belong to deleted pods.

The BPF programs create and refresh entries. This loop sweeps the tables in small batches, so that
it never occupies the event loop or a CPU for long. The timeouts are Cilium's (pkg/maps/ctmap).
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from itertools import starmap
from typing import Any, Final, Generic

from cilia.abi import maps
from cilia.abi.codec import Buffer, K
from cilia.abi.enums import CtRole, CtState, NextHopKind, TcpFlag
from cilia.abi.structs import Backend, Ct4Key, Ct6Key, CtEntry
from cilia.contracts.identities import PREFIX_SCOPE, Reserved, is_pod
from cilia.contracts.ids import Identity
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.triage import FlowTriage, MinLifetimes, world_flows
from cilia.runtime.concurrency.notify import AsyncSignal, Wakeup
from cilia.runtime.diagnostics.metrics import counter
from services.agent.base.address import IPV4_MAPPED, pack_ip, unpack_ip
from services.agent.core.conntrack.external import ExternalFlows
from services.agent.core.conntrack.loads import BackendLoads, backend_of
from services.agent.core.conntrack.pairs import SERVICE_ENTRY, PairedEntries
from services.agent.core.conntrack.quota import FlowQuota, SweepTally, quota_index
from services.agent.core.conntrack.settings import TimeoutConfig

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 128
"""Number of entries per batch. A batch takes about half a millisecond."""
TIME_SLICE_SECONDS: Final = 0.002
"""Time for which a sweep processes batches before it sleeps."""
SLEEP_SECONDS: Final = 0.001
"""Length of a sweep's sleep. Yielding for one event loop iteration is not enough, because a policy
change needs about a dozen iterations.
"""
DEBOUNCE_SECONDS: Final = 1.0
"""Delay before a sweep, so that pods that are deleted together share it."""
AT_QUOTA_SWEEP_SECONDS: Final = 2.0
"""Maximum interval between sweeps while an endpoint is at its quota."""
POLL_SECONDS: Final = 10.0
"""Interval at which quotas are checked while there are no flow events."""
TCP, UDP, DNS_PORT = 6, 17, 53


class Space(Enum):
    """The pressure on the conntrack table, which determines the idle timeouts."""

    AMPLE = "ample"
    """Less than half of the table is taken."""
    SCARCE = "scarce"
    CROWDED = "crowded"
    """The flow's endpoint is at or near its quota."""


def has_seen_reply(protocol: int, entry: CtEntry) -> bool:
    """Return True if both ends have sent a packet or, for TCP, an ACK."""
    one, other = entry.side
    return bool(one.tcp_flags & other.tcp_flags & TcpFlag.ACK if protocol == TCP else one.packets and other.packets)


def is_closed(state: int) -> bool:
    """Return True if a TCP connection was reset, or both ends have sent a FIN."""
    return bool(state and (state & CtState.RESET or state & CtState.ENDED == CtState.ENDED))


def is_dns_query(key: Ct4Key | Ct6Key) -> bool:
    """Return True for DNS over UDP, where a flow is finished after the first reply."""
    return key.protocol == UDP and DNS_PORT in key.port


def is_health_probe(entry: CtEntry) -> bool:
    """Return True if a flow has a health endpoint at one end, and no local pod at the other."""
    return not any(entry.policy_slot) and Reserved.HEALTH in entry.identity


def is_host_nat_entry(entry: CtEntry) -> bool:
    """Return True for the second entry of a flow that the host's own NAT rules translate."""
    return all(side.kind == NextHopKind.HOST for side in entry.side)


def remote_pods(entry: CtEntry) -> list[int]:
    """Return the sides of a flow that are pods of other nodes."""
    if is_health_probe(entry):
        return []
    return [side for side in (0, 1) if not entry.policy_slot[side] and is_pod(Identity(entry.identity[side]))]


def lifetime_seconds(
    protocol: int, entry: CtEntry, timeouts: TimeoutConfig, space: Space = Space.SCARCE, *, is_brief: bool = False
) -> int:
    """Return the idle timeout of a flow.

    A denied flow of any protocol gets the TCP timeout, because its ends may retry for that long.

    Args:
        is_brief: The flow is finished after its first reply.
    """
    if protocol == TCP and is_closed(entry.state):
        return timeouts.closing_seconds
    if entry.state & CtState.DENIED:
        return timeouts.tcp_seconds
    is_open = has_seen_reply(protocol, entry)
    if space is Space.CROWDED and (is_brief or not is_open):
        return timeouts.crowded_seconds
    if protocol != TCP:
        return timeouts.other_seconds
    if not is_open:
        return timeouts.syn_seconds
    return timeouts.tcp_seconds if space is not Space.AMPLE else max(timeouts.tcp_seconds, timeouts.tcp_ample_seconds)


def min_lifetimes(timeouts: TimeoutConfig, *, is_any_crowded: bool) -> MinLifetimes:
    """Return lower bounds of :func:`lifetime_seconds`."""
    other = min(timeouts.other_seconds, timeouts.syn_seconds, timeouts.tcp_seconds)
    if is_any_crowded:
        other = min(other, timeouts.crowded_seconds)
    return MinLifetimes(timeouts.tcp_seconds, timeouts.closing_seconds, other)


def is_expired(
    protocol: int,
    entry: CtEntry,
    now_ticks: int,
    timeouts: TimeoutConfig,
    space: Space = Space.SCARCE,
    *,
    is_brief: bool = False,
) -> bool:
    """Return True if a flow has timed out. ``now_ticks`` uses the clock of ``last_seen``."""
    idle = (now_ticks - entry.last_seen) % TICKS_WRAP
    if idle > TICKS_WRAP // 2:  # a program on another CPU was ahead of our clock
        return False
    if entry.role:  # the paired Service entry may be up to a second newer
        idle -= TICKS_PER_SECOND
    return idle > lifetime_seconds(protocol, entry, timeouts, space, is_brief=is_brief) * TICKS_PER_SECOND


@dataclass(slots=True)
class ConntrackCounters:
    """Counters of the sweeps."""

    sweeps: int = counter("garbage collection sweeps of the conntrack table")
    removed: int = counter("conntrack entries removed because they expired or their pod was deleted")


@dataclass(frozen=True, slots=True)
class FlowTable(Generic[K]):
    """The conntrack map of one IP family, and functions that decode its keys."""

    map: Map[K, CtEntry]
    keys: Callable[[Buffer], Iterable[K]]
    address: Callable[[Any], int]
    """Converts an address from its form in a key to an integer."""
    family: int
    """0: IPv4, 1: IPv6."""

    def remove(self, dead: Mapping[K, CtEntry]) -> int:
        """Remove entries, and count them.

        A new connection may have taken the ports of a closed one or of a Service flow since they
        were read. Its entry must stay, or it would lose its verdict, backend or listener.
        """
        return sum(
            self.map.delete_unchanged(key, entry) if entry.role or is_closed(entry.state) else self.map.delete(key)
            for key, entry in dead.items()
        )


@dataclass(slots=True)
class Sweep:
    """The state of one sweep: the addresses whose flows are purged, and the counts so far."""

    gone: Set[int]
    tally: SweepTally
    peers: set[int] = field(default_factory=set)
    world: set[tuple[bytes, bytes]] = field(default_factory=set)
    loads: Counter[Backend] = field(default_factory=Counter)


class ConntrackGc:
    """Sweeps cilia_ct4 and cilia_ct6. The supervisor runs ``run``."""

    def __init__(
        self,
        objects: LoadedObject,
        quota: FlowQuota,
        timeouts: TimeoutConfig,
        sweep_seconds: float,
        clock_ticks: Callable[[], int],
    ) -> None:
        self._tables = (
            FlowTable(objects.map(maps.CT4), Ct4Key.unpack_each, IPV4_MAPPED.__or__, 0),
            FlowTable(objects.map(maps.CT6), Ct6Key.unpack_each, unpack_ip, 1),
        )
        self._gateways = objects.map(maps.GATEWAYS)
        self._pairs = [PairedEntries(table.map, partial(self._gateways.lookup, table.family)) for table in self._tables]
        self.loads = BackendLoads(objects, lambda: self.external.loads)
        self.external = ExternalFlows(objects, clock_ticks)
        self._quota = quota
        self.timeouts = timeouts
        self.sweep_seconds = sweep_seconds
        self._clock_ticks = clock_ticks
        self._gone: set[int] = set()
        self._wakeup = Wakeup()
        self.found = dict.fromkeys((table.map.name for table in self._tables), 0)
        """Map -> flows found by the latest sweep."""
        self.peers: Set[int] = frozenset()
        """Addresses of other nodes' pods that the latest sweep found flows with."""
        self.counters = ConntrackCounters()
        self.swept = AsyncSignal[Set[tuple[bytes, bytes]], float]()
        """Emitted after a sweep with its :func:`world_flows` and its monotonic start time."""

    @property
    def flows(self) -> int:
        """Flows found by the latest sweep."""
        return sum(self.found.values())

    def close(self) -> None:
        """Close the maps."""
        for table in self._tables:
            table.map.close()
        self._gateways.close()
        self.loads.close()
        self.external.close()

    def batches(self) -> Iterator[tuple[Buffer, Buffer]]:
        """Yield packed keys and entries in batches, with paired entries merged into one per
        flow.
        """
        for table in self._tables:
            yield from starmap(self._pairs[table.family].merge_pairs, table.map.batches(BATCH_SIZE))

    async def flow_addresses(self) -> set[int]:
        """Return the addresses of all flows, read in small steps.

        Raises:
            MapError: The kernel refused a read.
        """
        found: set[int] = set()
        tables: Iterable[FlowTable[Any]] = self._tables
        for table in tables:
            for keys, _ in table.map.batches(BATCH_SIZE):
                found.update(table.address(each) for key in table.keys(keys) for each in key.address)
                await asyncio.sleep(SLEEP_SECONDS)
        return found

    def purge(self, address: int) -> None:
        """Schedule a sweep that removes all flows of an address."""
        self._gone.add(address)
        self._wakeup.set()

    def check_pressure(self) -> None:
        """Sweep soon if an endpoint has come near its quota."""
        if self._quota.take_pressure() and not self._quota.crowded:
            self._wakeup.set()

    async def run(self) -> None:
        """Sweep until cancelled.

        The first sweep starts immediately, because quotas are enforced only after it. Further
        sweeps run periodically, soon after a pod is deleted or an endpoint nears its quota, and
        frequently while an endpoint is at its quota.
        """
        while True:
            try:
                await self.sweep()
            except MapError as error:
                log.warning("failed to garbage-collect the conntrack table, will retry: %s", error)
            if await self._wait_until_due():
                await asyncio.sleep(DEBOUNCE_SECONDS if self._gone else DEBOUNCE_SECONDS / 2)
                await self._wakeup.wait(0.0)  # this sweep covers the pods deleted meanwhile

    async def _wait_until_due(self) -> bool:
        """Wait until a sweep is due; return True if it was requested."""
        loop, is_crowded = asyncio.get_running_loop(), bool(self._quota.crowded)
        due = loop.time() + (min(self.sweep_seconds, AT_QUOTA_SWEEP_SECONDS) if is_crowded else self.sweep_seconds)
        while (left := due - loop.time()) > 0:
            if await self._wakeup.wait(min(left, POLL_SECONDS)):
                return True
            if self._quota.take_pressure() and not is_crowded:
                break
        return False

    async def sweep(self) -> None:
        """Remove expired entries and count the rest, in small steps.

        Raises:
            MapError: The kernel refused a read. The next sweep purges the deleted pods' flows.
        """
        gone, self._gone = self._gone, set()
        started = time.monotonic()
        try:
            sweep = Sweep(gone, self._quota.begin_sweep())
            for table in self._tables:
                self.found[table.map.name] = await self._sweep_table(table, sweep)
        except MapError:
            self._gone |= gone
            raise
        self.peers = sweep.peers
        self._quota.end_sweep(sweep.tally, self._clock_ticks())
        await self.external.sweep(self.timeouts)
        await self.loads.recount(sweep.loads)
        await self.swept.emit(sweep.world, started)
        self.counters.sweeps += 1

    async def _sweep_table(self, table: FlowTable[Any], sweep: Sweep) -> int:
        found, crowded, tally = 0, self._quota.crowded, sweep.tally
        is_ample = 2 * self.found[table.map.name] < table.map.info.max_entries
        usual = Space.AMPLE if is_ample else Space.SCARCE

        def is_over(key: Ct4Key | Ct6Key, entry: CtEntry, space: Space, now: int) -> bool:
            is_gone = bool(sweep.gone and not sweep.gone.isdisjoint(map(table.address, key.address)))
            return is_gone or is_expired(key.protocol, entry, now, self.timeouts, space, is_brief=is_dns_query(key))

        triage, rested = self._build_triage(sweep), time.monotonic()
        for batch in table.map.batches(BATCH_SIZE):
            now = self._clock_ticks()
            sweep.world.update(world_flows(batch, table.map.layout.key.size))
            keys, values = batch if tally.allowances else triage.gc_candidates(table.map, batch, now)
            dead = {}
            for key, entry in zip(table.keys(keys), CtEntry.unpack_each(values), strict=True):
                share = quota_index(entry, table.family)
                space = Space.CROWDED if share in crowded else usual
                if entry.role & SERVICE_ENTRY:
                    back = self._pairs[table.family].backend_entry_of(key, entry)
                    is_dead = not back or is_over(*back, space, now)
                else:
                    is_dead = is_over(key, entry, space, now) or (
                        share in tally.allowances
                        and tally.should_evict(share, not is_dns_query(key) and has_seen_reply(key.protocol, entry))
                    )
                tally.count_flow(share, entry, is_dead=is_dead)
                if is_dead:
                    dead[key] = entry
                elif not entry.role & SERVICE_ENTRY:
                    for side in remote_pods(entry):
                        sweep.peers.add(table.address(key.address[side]))
                    if entry.role and entry.role & CtRole.LOADED and not is_closed(entry.state):
                        sweep.loads[backend_of(key, entry)] += 1
            found += len(batch[0]) // table.map.layout.key.size
            if dead:
                self.counters.removed += table.remove(dead)
            if dead or time.monotonic() - rested > TIME_SLICE_SECONDS:
                await asyncio.sleep(SLEEP_SECONDS)
                rested = time.monotonic()
        sweep.peers.update(map(unpack_ip, triage.peers()))
        return found

    def _build_triage(self, sweep: Sweep) -> FlowTriage:
        return FlowTriage(
            min_lifetimes(self.timeouts, is_any_crowded=bool(self._quota.crowded)),
            sweep=sweep.tally.number,
            gone=[*map(pack_ip, sweep.gone)],
            first_prefix_identity=PREFIX_SCOPE,
            found=sweep.tally.found,
        )
