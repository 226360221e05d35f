"""Conntrack subsystem: runs garbage collection and reports its statistics."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.bus.rpc.settings import LiveGroup
from cilia.contracts.agent import LoopStatus
from cilia.kernel.datapath.clock import CoarseClock
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.metrics.packets import PacketCounters
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.conntrack.pressure import QuotaPressure
from services.agent.core.conntrack.quota import FlowQuota
from services.agent.core.conntrack.settings import TimeoutConfig


class ConntrackSubsystem(Subsystem):
    """Maintains the conntrack tables cilia_ct4 and cilia_ct6."""

    def __init__(self, config: Config, kernel: Kernel, list_pods: Callable[[], Mapping[int, str]]) -> None:
        self.clock = CoarseClock(kernel.objects.program("read_clock"))
        sweep_seconds = config.conntrack_sweep_seconds
        self.quota = self.own(FlowQuota(kernel.objects, share=config.maps.flow_share, sweep_seconds=sweep_seconds))
        self.gc = self.own(ConntrackGc(kernel.objects, self.quota, config.timeouts, sweep_seconds, self.clock.now))
        packets = self.own(PacketCounters(kernel.objects))
        self._pressure = QuotaPressure(list_pods, partial(packets.count, DropReason.CT_QUOTA))
        self.gc.swept.subscribe(self._on_sweep)

    async def _on_sweep(self, *_: object) -> None:
        self._pressure.record_sweep(self.quota.pressed)

    def loops(self) -> dict[str, Loop]:
        """Return the garbage collection loop."""
        return {"conntrack sweep": self.gc.run}

    def live_settings(self) -> Iterable[LiveGroup[Config]]:
        """Return the settings that can change at runtime: the sweep interval and the idle
        timeouts.
        """
        timeouts = (f"timeouts.{name}" for name in TimeoutConfig.__struct_fields__)
        yield LiveGroup(("conntrack_sweep_seconds", *timeouts), self._reconfigure)

    async def _reconfigure(self, config: Config) -> None:
        self.quota.set_sweep_interval(config.conntrack_sweep_seconds)
        self.gc.sweep_seconds, self.gc.timeouts = config.conntrack_sweep_seconds, config.timeouts

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the sweep counters, and the gauges of flows and exhausted quotas."""
        metrics.count("conntrack", self.gc.counters)
        metrics.gauge(
            "conntrack_flows", "flows in the conntrack table at the latest garbage collection", lambda: self.gc.flows
        )
        metrics.gauge(
            "conntrack_crowded_shares",
            "exhausted conntrack quotas; an endpoint has one per IP family and direction",
            lambda: len(self.quota.crowded),
        )

    def statuses(self) -> Iterable[LoopStatus]:
        """Report the endpoints that are at their conntrack quota."""
        yield self._pressure.status(self.gc.flows)

    def map_entries(self) -> MapEntryCounters:
        """Return the number of entries per map at the latest sweep."""
        found = self.gc.found
        return {
            maps.CT4.name: lambda: found[maps.CT4.name],
            maps.CT6.name: lambda: found[maps.CT6.name],
            maps.EXTERNAL.name: lambda: self.gc.external.found[maps.EXTERNAL.name],
            maps.EXTERNAL_KEYS.name: lambda: self.gc.external.found[maps.EXTERNAL_KEYS.name],
        }
