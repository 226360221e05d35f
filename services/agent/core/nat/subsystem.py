"""Masquerading subsystem: exempt CIDRs, the port range, and garbage collection of NAT mappings."""

from collections.abc import Iterable
from functools import partial

from cilia.abi import maps
from cilia.bus.rpc.settings import LiveGroup
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.kernel.datapath.clock import CoarseClock
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import cidr_of
from services.agent.base.config import Config
from services.agent.base.datapath.drift.reconciled import ReconciledDrift
from services.agent.base.datapath.drift.throttle import DECODED_PER_CHECK, throttle_check
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.nat_ports import NatPortsMap
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.nat.desired import NonMasqueradeCidrs
from services.agent.core.nat.gc import NatGc
from services.agent.core.nat.health import NatHealth
from services.agent.core.nat.maps import NonMasqueradeMap
from services.agent.core.nat.ports import NatPortRange
from services.agent.core.nat.reconciler import NonMasqueradeReconciler
from services.agent.core.node.subsystem import NodeSubsystem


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
