"""Masquerading subsystem: exempt CIDRs, the port range, and garbage collection of NAT mappings."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Final, Protocol

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from cilia.bus.rpc.settings import LiveGroup
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.kernel.datapath.clock import CoarseClock
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import Prefix, cidr_of, pack_ip, unpack_ip
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import DECODED_PER_CHECK, throttle_check
from services.agent.base.datapath.drift.reconciled import ReconciledDrift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.nat_ports import NatPortsMap, ephemeral_ports, masquerade_ports
from services.agent.base.reconcile.plan import Plan, WriteResult
from services.agent.base.reconcile.reconciler import Reconciler, Target
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.nat.desired import NonMasqueradeCidrs
from services.agent.core.nat.gc import NatGc
from services.agent.core.nat.health import NatHealth
from services.agent.core.node.subsystem import NodeSubsystem

log = logging.getLogger(__name__)
BATCH_SIZE: Final = 4096


class NatSubsystem(Subsystem):
    """Maintains cilia_nat, cilia_nat_ports and cilia_non_masquerade."""

    def __init__(self, config: Config, kernel: Kernel, node: NodeSubsystem) -> None:
        clock = CoarseClock(kernel.objects.program("read_clock"))
        self._gc = self.own(NatGc(kernel.objects, config.conntrack_sweep_seconds, clock.now))
        self._ports = self.own(NatPortRange(NatPortsMap(kernel.objects), config.drift_seconds))
        self._map = self.own(NonMasqueradeMap(kernel.objects))
        cidrs = NonMasqueradeCidrs(config.masquerade_exclude)
        self.reconciler = NonMasqueradeReconciler(cidrs, self._map, node.tables.node_feed.wait_complete)
        self._drift = ReconciledDrift(
            "non-masquerade CIDRs",
            self.reconciler,
            self._map.read,
            kernel.readers.run,
            describe=cidr_of,
            state=lambda _: "present",
        )
        check = throttle_check(self._drift.check_drift, lambda: self.reconciler.desired, DECODED_PER_CHECK)
        kernel.drift_checks.add("non-masquerade CIDRs", check)
        node.nodes_changed.subscribe(self.reconciler.feed)
        self._health = NatHealth()
        self._check_health = partial(self._health.run, kernel, config.versions if config.masquerade else ())

    def loops(self) -> dict[str, Loop]:
        """Return the loops of these maps."""
        return {
            "non-masquerade": self.reconciler.run,
            "non-masquerade prune": self.reconciler.prune,
            "nat sweep": self._gc.run,
            "nat ports": self._ports.run,
            "nat health": self._check_health,
        }

    def live_settings(self) -> Iterable[LiveGroup[Config]]:
        """Return the setting that can change at runtime: the sweep interval."""
        yield LiveGroup(("conntrack_sweep_seconds",), self._reconfigure)

    async def _reconfigure(self, config: Config) -> None:
        self._gc.sweep_seconds = config.conntrack_sweep_seconds

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of cilia_non_masquerade."""
        cidrs = self.reconciler
        yield LoopStatus(LoopName.NON_MASQUERADE, cidrs.desired, cidrs.pending, cidrs.failures, cidrs.last_error)

    def errors(self) -> Iterable[str]:
        """Return why CIDRs are missing."""
        return (self.reconciler.last_error,)

    def warnings(self) -> Iterable[str]:
        """Return why connections to or from external networks fail."""
        return self._health.problems

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters and entries of both maps."""
        gc, cidrs = self._gc, self.reconciler
        metrics.count("nat", gc.counters)
        metrics.gauge(
            "nat_entries", "entries in the map cilia_nat at the latest garbage collection", lambda: gc.entries
        )
        metrics.gauge("non_masquerade_entries", "entries in the map cilia_non_masquerade", lambda: cidrs.desired)

    def map_entries(self) -> MapEntryCounters:
        """Return the entries that the latest sweep found."""
        return {maps.NAT.name: lambda: self._gc.entries, maps.NAT_TURNS.name: lambda: self._gc.mappings}


class NonMasqueradeMap:
    """The map cilia_non_masquerade. It is pinned, so it outlives the agent.

    ``read`` has its own descriptor, so it may run in a different thread than ``write``, but only in
    one thread at a time.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map: Map[IpcacheKey, int] = objects.map(maps.NON_MASQUERADE)
        self._read_map: Map[IpcacheKey, int] = objects.map(maps.NON_MASQUERADE)

    def close(self) -> None:
        """Close the map."""
        self._map.close()
        self._read_map.close()

    def read(self) -> dict[Prefix, int]:
        """Return all prefixes in the map."""
        return {Prefix(unpack_ip(key.address), key.prefixlen): value for key, value in self._read_map.items()}

    def write(self, changes: Mapping[Prefix, int | None]) -> WriteResult[Prefix]:
        """Remove the prefixes whose value is None, and then add as many others as fit."""
        additions = [each for each, claims in changes.items() if claims is not None]
        self._map.delete_many(_key(each) for each, claims in changes.items() if claims is None)
        try:
            self._map.update_many((_key(each), 1) for each in additions)
        except MapFull as full:
            return WriteResult(full=str(full), left=frozenset(additions[full.done :]))
        return WriteResult()


def _key(each: Prefix) -> IpcacheKey:
    return IpcacheKey(each.length, pack_ip(each.address))


class NatPortRange:
    """Tracks net.ipv4.ip_local_port_range. The supervisor runs ``run``.

    It polls net.ipv4.ip_local_port_range, because the kernel does not report changes. Until the
    next poll, a host connection may get a port that a NAT mapping uses. Its first packet then takes
    the port from that mapping (bpf/lib/nat/masquerade.h).
    """

    def __init__(
        self, word: NatPortsMap, look_seconds: float, read: Callable[[], tuple[int, int]] = ephemeral_ports
    ) -> None:
        self._word = word
        self._look_seconds = look_seconds
        self._read = read

    def close(self) -> None:
        """Close the map."""
        self._word.close()

    async def run(self) -> None:
        """Poll the sysctl until cancelled."""
        while True:
            await asyncio.sleep(self._look_seconds)
            self.update_range()

    def update_range(self) -> None:
        """Update the masquerading port range from the host's current ephemeral range."""
        try:
            local = self._read()
        except (OSError, ValueError) as error:
            log.warning("failed to read ip_local_port_range, keeping the previous range: %s", error)
            return
        first, last = masquerade_ports(*local)
        if self._word.set_range(first, last):
            log.info("the host's ephemeral ports are now %d to %d; masquerading uses %d to %d", *local, first, last)


# Keeps the BPF map of CIDRs that are exempt from masquerading up to date.
#
# New CIDRs are written immediately. After an agent restart, stale CIDRs are deleted only once the
# full list of nodes has arrived.


class NonMasqueradeTable(Target[Prefix, int], Protocol):
    """Kernel table of prefixes, such as :class:`NonMasqueradeMap`."""

    def read(self) -> dict[Prefix, int]:
        """Return all prefixes in the table."""
        ...


class NonMasqueradeReconciler(Reconciler[Prefix, int]):
    """Reconciles cilia_non_masquerade with the desired prefixes.

    The supervisor runs ``run`` and ``prune``. Pass changes of the nodes table to ``feed``.
    """

    def __init__(
        self, cidrs: NonMasqueradeCidrs, table: NonMasqueradeTable, wait_complete: Callable[[], Awaitable[None]]
    ) -> None:
        plan = Plan(cidrs.desired, table.read(), matches=lambda present, wanted: True)
        super().__init__(
            "non-masquerade CIDR",
            plan,
            table,
            cidrs.take_changes,
            batch=BATCH_SIZE,
            wait_complete=wait_complete,
            describe=cidr_of,
        )
        self._cidrs = cidrs

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        self._cidrs.feed(upserts, removes)
        self.wake()
